//! Compact wire format of gossip messages. Pure: no sockets, no clock.
//!
//! All messages but one kind carry a digest of all nodes. chitchat's own format needs some 50 bytes
//! for a node, which is most of the cost of gossip in a large cluster. This format needs 20: ids
//! take four bytes, and integers have a variable length. The rest of a message stays in chitchat's
//! format.
//!
//! Input is bounded before chitchat sees it: the nodes of a digest, and the size of the
//! decompressed part. Nodes beyond the maximum are removed from the message.

use std::net::{IpAddr, SocketAddr};

use bytes::Buf;
use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};

use crate::limits::{GOSSIP_BLOCKS_MAX, GOSSIP_MESSAGE_MAX_BYTES};
use larder_base::limits::CLUSTER_NODES_MAX;

/// First byte of a gossip message. Other messages on the same connections have another one.
pub const GOSSIP_TAG: u8 = b'G';
/// Length of a node's name in gossip: the first digits of its id. Address and incarnation complete
/// it.
pub(crate) const ID_PREFIX_DIGITS: usize = 8;

/// Magic number and version of chitchat's format, the same in each message.
const CHITCHAT_HEADER: [u8; 3] = [0x53, 0xb0, 0];
const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
const ACK: u8 = 2;

/// A gossip message with invalid content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedGossip;

/// Whether `message` starts an exchange.
pub fn is_syn(message: &ChitchatMessage) -> bool {
    matches!(message, ChitchatMessage::Syn { .. })
}

/// Whether `message` ends an exchange without any news. No node waits for it.
pub(crate) fn is_empty_ack(message: &ChitchatMessage) -> bool {
    *message
        == ChitchatMessage::Ack {
            delta: Default::default(),
        }
}

/// Encodes a message. Returns `None` if the name of a node does not have [`ID_PREFIX_DIGITS`] hex
/// digits.
pub fn encode(message: &ChitchatMessage) -> Option<Vec<u8>> {
    let original = message.serialize_to_vec();
    let mut input = original.strip_prefix(&CHITCHAT_HEADER)?;
    let kind = input.try_get_u8().ok()?;
    let mut output = vec![GOSSIP_TAG, kind];
    if matches!(kind, SYN | SYN_ACK) {
        let count = input.try_get_u16_le().ok()?;
        output.extend_from_slice(&count.to_be_bytes());
        for _ in 0..count {
            to_compact(&mut input, &mut output)?;
        }
    }
    output.extend_from_slice(input);
    Some(output)
}

/// Decodes a message, without the nodes that `may_know` refuses.
pub fn decode(
    body: &[u8],
    may_know: impl Fn(&ChitchatId) -> bool,
) -> Result<ChitchatMessage, MalformedGossip> {
    try_decode(body, may_know).ok_or(MalformedGossip)
}

fn try_decode(body: &[u8], may_know: impl Fn(&ChitchatId) -> bool) -> Option<ChitchatMessage> {
    if body.len() > GOSSIP_MESSAGE_MAX_BYTES {
        return None;
    }
    let mut input = body.strip_prefix(&[GOSSIP_TAG])?;
    let kind = input.try_get_u8().ok()?;
    let mut original = CHITCHAT_HEADER.to_vec();
    original.push(kind);
    if matches!(kind, SYN | SYN_ACK) {
        let count = input.try_get_u16().ok()?;
        if usize::from(count) > CLUSTER_NODES_MAX {
            return None;
        }
        let at = original.len();
        original.extend_from_slice(&[0, 0]);
        let mut known: u16 = 0;
        for _ in 0..count {
            let (id, numbers) = from_compact(&mut input)?;
            if may_know(&id) {
                known += 1;
                id.serialize(&mut original);
                for number in &numbers {
                    number.serialize(&mut original);
                }
            }
        }
        original[at..at + 2].copy_from_slice(&known.to_le_bytes());
    }
    if matches!(kind, SYN_ACK | ACK) && count_blocks(input)? > GOSSIP_BLOCKS_MAX {
        return None;
    }
    original.extend_from_slice(input);
    let mut rest = original.as_slice();
    let message = ChitchatMessage::deserialize(&mut rest).ok()?;
    rest.is_empty().then_some(message)
}

/// Converts one node of a digest from chitchat's format.
fn to_compact(input: &mut &[u8], output: &mut Vec<u8>) -> Option<()> {
    let id = ChitchatId::deserialize(input).ok()?;
    if id.node_id.len() != ID_PREFIX_DIGITS {
        return None;
    }
    output.extend_from_slice(&u32::from_str_radix(&id.node_id, 16).ok()?.to_be_bytes());
    match id.gossip_advertise_addr.ip() {
        IpAddr::V4(ip) => {
            output.push(4);
            output.extend_from_slice(&ip.octets());
        }
        IpAddr::V6(ip) => {
            output.push(6);
            output.extend_from_slice(&ip.octets());
        }
    }
    output.extend_from_slice(&id.gossip_advertise_addr.port().to_be_bytes());
    write_varint(id.generation_id, output);
    for _ in 0..3 {
        write_varint(input.try_get_u64_le().ok()?, output);
    }
    Some(())
}

/// Reads one node of a digest: its id, heartbeat, last collected version and highest version.
fn from_compact(input: &mut &[u8]) -> Option<(ChitchatId, [u64; 3])> {
    let name = input.try_get_u32().ok()?;
    let ip = match input.try_get_u8().ok()? {
        4 => IpAddr::V4(input.try_get_u32().ok()?.into()),
        6 => IpAddr::V6(input.try_get_u128().ok()?.into()),
        _ => return None,
    };
    let port = input.try_get_u16().ok()?;
    let generation_id = read_varint(input)?;
    let numbers = [
        read_varint(input)?,
        read_varint(input)?,
        read_varint(input)?,
    ];
    let id = ChitchatId {
        node_id: format!("{name:08x}").into(),
        generation_id,
        gossip_advertise_addr: SocketAddr::new(ip, port),
    };
    Some((id, numbers))
}

/// Number of compressed blocks in a delta. Each decompresses to 64 KiB at most.
fn count_blocks(mut input: &[u8]) -> Option<usize> {
    let mut count = 0;
    while input.try_get_u8().ok()? != 0 {
        let length = usize::from(input.try_get_u16_le().ok()?);
        input = input.get(length..)?;
        count += 1;
    }
    Some(count)
}

/// Writes an integer in LEB128.
fn write_varint(mut number: u64, output: &mut Vec<u8>) {
    while number >= 0x80 {
        output.push(number as u8 | 0x80);
        number >>= 7;
    }
    output.push(number as u8);
}

fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = input.try_get_u8().ok()?;
        let bits = u64::from(byte & 0x7f);
        if shift == 63 && bits > 1 {
            return None;
        }
        number |= bits << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{GOSSIP_TAG, MalformedGossip, decode, encode, read_varint, write_varint};
    use chitchat::{ChitchatMessage, Deserializable, Serializable};

    /// A message with `nodes` nodes in chitchat's format.
    fn message(kind: u8, nodes: u16, rest: &[u8]) -> ChitchatMessage {
        let mut original = vec![0x53, 0xb0, 0, kind];
        original.extend_from_slice(&nodes.to_le_bytes());
        for node in 0..nodes {
            let id = chitchat::ChitchatId {
                node_id: format!("{:08x}", u32::from(node) * 77_777).into(),
                generation_id: 1_700_000_000_000,
                gossip_advertise_addr: if node % 2 == 0 {
                    ([10, 0, 0, 1], 16_379).into()
                } else {
                    ([0xfd00, 0, 0, 0, 0, 0, 0, node], 16_379).into()
                },
            };
            id.serialize(&mut original);
            for number in [u64::from(node) * 1000, 0, u64::MAX] {
                number.serialize(&mut original);
            }
        }
        original.extend_from_slice(rest);
        ChitchatMessage::deserialize(&mut original.as_slice())
            .unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn messages_survive_a_round_trip() {
        let syn = message(0, 100, b"\x06\x00larder");
        let body = encode(&syn).unwrap_or_default();
        assert!(
            body.len() < syn.serialized_len() * 3 / 4,
            "{} bytes",
            body.len()
        );
        assert_eq!(decode(&body, |_| true), Ok(syn));
        let syn_ack = message(1, 3, &[0]);
        assert_eq!(
            decode(&encode(&syn_ack).unwrap_or_default(), |_| true),
            Ok(syn_ack)
        );
        let known = decode(&body, |id| id.gossip_advertise_addr.is_ipv4());
        let known = encode(&known.unwrap_or(ChitchatMessage::BadCluster)).unwrap_or_default();
        assert_eq!(
            known.get(2..4),
            Some(&[0, 50][..]),
            "refused nodes are removed"
        );
    }

    #[test]
    fn truncated_and_oversized_messages_are_refused() {
        let body = encode(&message(1, 3, &[0])).unwrap_or_default();
        for length in 0..body.len() {
            assert_eq!(
                decode(&body[..length], |_| true),
                Err(MalformedGossip),
                "{length}"
            );
        }
        assert_eq!(
            decode(&[GOSSIP_TAG, 0, 0xff, 0xff], |_| true),
            Err(MalformedGossip)
        );
        let bomb: Vec<u8> = [GOSSIP_TAG, 2]
            .into_iter()
            .chain([2, 0, 0].repeat(1000))
            .chain([0])
            .collect();
        assert_eq!(decode(&bomb, |_| true), Err(MalformedGossip));
    }

    #[test]
    fn varints_use_the_shortest_form() {
        for (value, length) in [(0, 1), (127, 1), (128, 2), (u64::MAX, 10)] {
            let mut bytes = Vec::new();
            write_varint(value, &mut bytes);
            assert_eq!(bytes.len(), length);
            assert_eq!(read_varint(&mut bytes.as_slice()), Some(value));
        }
        assert_eq!(read_varint(&mut &[0xff; 10][..]), None, "more than 64 bits");
    }
}
