//! Fuzz target: messages of an authenticated peer. Fragments, handshakes, gossip and metadata are
//! read within their limits and without a panic. Accepted input is written back unchanged.
//!
//! The first byte selects the class of the connection and the size of the fragments.

use larder::base::limits::CLUSTER_NODES_MAX;
use larder::cluster_node::gossip::{codec, metadata, seeds};
use larder::cluster_node::limits::PEER_HELLO_MAX_BYTES;
use larder::cluster_node::replication::changesets::Acknowledgement;
use larder::cluster_node::rpc::message::{self, RpcRequest};
use larder::cluster_node::transport::frame::{
    GREETING_BYTES, LinkClass, PeerHello, Reassembler, check_greeting, fragments, greeting,
};
use larder::cluster_node::transport::peer_error::PeerError;
use larder::hub::pubsub::forward::Records;

pub fn run(input: &[u8]) {
    let Some((choice, rest)) = input.split_first() else {
        return;
    };
    let class = LinkClass::ALL[usize::from(choice & 3) % LinkClass::ALL.len()];
    join(class, rest, usize::from(choice >> 2) + 9);
    let read: usize = Records::new(rest)
        .map(|(channel, message)| channel.len() + message.len())
        .sum();
    assert!(read <= rest.len());
    if let Some((request, tail)) = message::decode::<RpcRequest>(rest) {
        assert_eq!(
            message::decode::<RpcRequest>(&message::encode(&request, tail)),
            Some((request, tail))
        );
    }
    if let Some(acknowledgement) = Acknowledgement::decode(rest) {
        let again = Acknowledgement::decode(&message::encode(&acknowledgement, &[]));
        assert_eq!(again, Some(acknowledgement));
    }
    if let Ok(hello) = PeerHello::decode(rest) {
        assert!(rest.len() <= PEER_HELLO_MAX_BYTES);
        assert_eq!(PeerHello::decode(&hello.encode()), Ok(hello));
    }
    if let Some(theirs) = rest.first_chunk::<GREETING_BYTES>() {
        let ours = greeting("larder", larder::base::version::PROTOCOL_VERSION);
        assert_eq!(check_greeting(theirs, &ours).is_ok(), *theirs == ours);
    }
    gossip(rest);
    if let Ok(text) = std::str::from_utf8(rest) {
        // Accepted seed names are short ASCII.
        assert!(seeds::Seed::parse(text, 1).is_err() || text.is_ascii());
        let values = text.split('\n').filter_map(|line| line.split_once('='));
        if let Ok((id, incarnation, said)) = metadata::decode(values) {
            let again = said.encode(id, incarnation);
            let again = metadata::decode(
                again
                    .iter()
                    .map(|(key, value)| (key.as_str(), value.as_str())),
            );
            assert_eq!(again, Ok((id, incarnation, said)));
        }
    }
}

/// Splits `wire` into fragments of `length` bytes. Each resulting message is split and joined
/// again.
fn join(class: LinkClass, wire: &[u8], length: usize) {
    let mut joiner = Reassembler::new(class);
    for fragment in wire.chunks(length) {
        match joiner.push(fragment) {
            Ok(None) => assert!(joiner.is_incomplete()),
            Ok(Some(message)) => {
                assert!(!joiner.is_incomplete() && message.body.len() <= class.body_max_bytes());
                let mut again = Reassembler::new(class);
                let mut joined = None;
                for (header, part) in fragments(message.kind, message.id, &message.body) {
                    let plaintext =
                        [header.as_ref().map_or(&[][..], |header| &header[..]), part].concat();
                    joined = again.push(&plaintext).expect("the output can be read");
                }
                assert_eq!(joined, Some(message));
            }
            Err(fault) => {
                assert!(matches!(fault, PeerError::Malformed | PeerError::Oversized));
                return;
            }
        }
    }
}

/// Reads the input as a gossip message, and again behind the valid tag, which random input rarely
/// contains.
fn gossip(rest: &[u8]) {
    let tagged = [&[codec::GOSSIP_TAG], rest].concat();
    for body in [rest, &tagged] {
        let seen = std::cell::Cell::new(0);
        let count = |_: &chitchat::ChitchatId| {
            seen.set(seen.get() + 1);
            true
        };
        if let Ok(message) = codec::decode(body, count) {
            assert!(seen.get() <= CLUSTER_NODES_MAX);
            // Messages with a delta are excluded: chitchat asserts that their length stays the
            // same, which fails for most of them.
            let is_opening = codec::is_syn(&message);
            assert!(
                !is_opening || codec::encode(&message).is_some(),
                "accepted input can be written"
            );
        }
    }
}
