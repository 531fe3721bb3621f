//! Converts the older versions of the formats. A conversion turns bytes into bytes, so it stays
//! right however the program's types change.
//!
//! - `version_1`: the types of version 1, which is mostly in postcard
//!
//! Version 1 of the slot table has three layouts, and a file does not say which. Only the right one
//! decodes all its bytes.

mod version_1;

use serde::Serialize;
use serde::de::DeserializeOwned;

use version_1::{AgreedUsers, Missing, PersistedState, SavedNode, StoredState};

/// Turns version 1 into version 2. Returns `None` for bytes of any other format.
pub(crate) type Conversion = fn(&[u8]) -> Option<Vec<u8>>;

/// The version of a file without magic and checksum.
pub(crate) const UNFRAMED_VERSION: u16 = 1;

pub(crate) fn raft_state(bytes: &[u8]) -> Option<Vec<u8>> {
    from_postcard::<StoredState<u8, bool>>(bytes)
        .or_else(|| from_postcard::<StoredState<u8, Missing<bool>>>(bytes))
        .or_else(|| from_postcard::<StoredState<Missing<u8>, Missing<bool>>>(bytes))
}

pub(crate) fn saved_node(bytes: &[u8]) -> Option<Vec<u8>> {
    from_postcard::<SavedNode<u8, bool>>(bytes)
        .or_else(|| from_postcard::<SavedNode<u8, Missing<bool>>>(bytes))
        .or_else(|| from_postcard::<SavedNode<Missing<u8>, Missing<bool>>>(bytes))
}

pub(crate) fn promise(bytes: &[u8]) -> Option<Vec<u8>> {
    from_postcard::<PersistedState>(bytes)
}

pub(crate) fn users(bytes: &[u8]) -> Option<Vec<u8>> {
    from_postcard::<AgreedUsers>(bytes)
}

/// Version 1 is a line of 32 hexadecimal digits. It has no checksum, so only that length shows a
/// truncation.
pub(crate) fn cluster_id(bytes: &[u8]) -> Option<Vec<u8>> {
    #[derive(Serialize)]
    struct SavedClusterId {
        cluster: u128,
    }

    let digits = str::from_utf8(bytes).ok()?.trim();
    let cluster = u128::from_str_radix(digits, 16).ok()?;
    (digits.len() == 32 && cluster != 0).then(|| with_names(&SavedClusterId { cluster }))?
}

/// Version 1 is JSON, with the same names.
pub(crate) fn losses(bytes: &[u8]) -> Option<Vec<u8>> {
    with_names(&serde_json::from_slice::<serde_json::Value>(bytes).ok()?)
}

fn from_postcard<T: DeserializeOwned + Serialize>(bytes: &[u8]) -> Option<Vec<u8>> {
    match postcard::take_from_bytes::<T>(bytes) {
        Ok((value, [])) => with_names(&value),
        _ => None,
    }
}

fn with_names(value: &impl Serialize) -> Option<Vec<u8>> {
    rmp_serde::to_vec_named(value).ok()
}
