//! The auxiliary field in which the snapshot of a node's shutdown has the node's state. It is the
//! version, a colon and hexadecimal digits, because tools print the auxiliary fields of a file.

use larder_cluster_rules::saved_node::SavedNode;
use larder_stored::format::{SAVED_NODE, Unreadable};

pub(crate) const NAME: &str = "larder-node";

pub fn encode(node: &SavedNode) -> String {
    let bytes = SAVED_NODE.encode(node);
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}:{digits}", SAVED_NODE.format.version)
}

/// Decodes the field of an intact section. Never panics, whatever the bytes.
///
/// # Errors
/// Its format is one that this program does not read.
pub fn decode(text: &[u8]) -> Result<SavedNode, Unreadable> {
    let invalid = || Unreadable::Unknown("the state of its node is invalid".to_owned());
    let (version, digits) = str::from_utf8(text)
        .ok()
        .and_then(|text| text.split_once(':'))
        .ok_or_else(invalid)?;
    let version = version.parse().map_err(|_| invalid())?;
    SAVED_NODE.format.check(version)?;

    let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    let bytes: Option<Vec<u8>> = digits.as_bytes().chunks(2).map(byte).collect();
    let node: SavedNode = SAVED_NODE.decode(version, &bytes.ok_or_else(invalid)?)?;
    node.table.validate().map_err(|_| invalid())?;
    Ok(node)
}
