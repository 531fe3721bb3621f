//! Messages between nodes, from the handshake on.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::transport::{ChannelTransport, Transport};
use chitchat::{
    ChitchatConfig, ChitchatId, ChitchatMessage, FailureDetectorConfig, spawn_chitchat,
};
use larder::base::slot::SpreadDatabase;
use larder::base::version::PROTOCOL_VERSION;
use larder::cluster_node::gossip::codec;
use larder::cluster_node::gossip::metadata::{self, NodeMetadata};
use larder::cluster_node::replication::changesets::{Acknowledgement, MessageHeader};
use larder::cluster_node::rpc::abridged;
use larder::cluster_node::rpc::message::{self, RpcRequest, RpcResponse};
use larder::cluster_node::transport::frame::{
    HEADER_BYTES, LinkClass, PeerHello, Reassembler, fragments,
};
use larder::cluster_node::transport::noise::{self, ClusterSecret, OPENING_BYTES, Secrets};
use larder::cluster_rules::health::{Bottleneck, TimeoutAdvice};
use larder::cluster_rules::id::{ClusterId, NodeId};
use larder::cluster_rules::node_removal::{KeyCount, NodeMemory};
use larder::cluster_rules::slot_table::{SlotTable, TableVersion};
use larder::command::core::gateway_link::reservation::{take_write_age, write_age};
use larder::command::core::gateway_link::{
    LinkMessage, PROVISIONAL, RESERVED, Refusal, SCRIPT_READ,
};
use larder::command::scripting::function::shared::StoredLibrary;
use larder::hub::overview::report::Report;
use larder::hub::pubsub::forward::{ForwardQueues, Records};
use larder::raft::{RaftMessage, RaftReply};
use larder::resp::args::OwnedArgs;
use larder::resp::reply::{Proto, Reply};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use support::frame::Frame;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use crate::persistence::formats::variants::all_variants;
use crate::persistence::formats::{block_on, check_messages, meaning, read_messages};

const CLUSTER_NAME: &str = "samples";

fn encode_all<T: Deserialize<'static>>(encode: impl Fn(&T) -> Vec<u8>) -> Vec<Vec<u8>> {
    all_variants().iter().map(encode).collect()
}

/// Checks a type that is sent as bare postcard.
fn check_postcard<T: Serialize + DeserializeOwned>(name: &str) {
    let written = encode_all(|value: &T| postcard::to_vec(value).expect("bytes"));
    check_messages(name, &written, |bytes| {
        meaning(&postcard::from_bytes::<T>(bytes).ok()?)
    });
}

fn check_rpc<T: Serialize + DeserializeOwned>(name: &str) {
    check_messages(
        name,
        &encode_all(|header: &T| message::encode(header, b"payload")),
        |bytes| {
            let (header, payload) = message::decode::<T>(bytes)?;
            meaning(&header).filter(|_| payload == b"payload")
        },
    );
}

#[test]
fn requests_and_responses_are_frozen() {
    check_messages("hello", &encode_all(PeerHello::encode), |bytes| {
        meaning(&PeerHello::decode(bytes).ok()?)
    });
    check_rpc::<RpcRequest>("rpc-request");
    check_rpc::<RpcResponse>("rpc-response");
    check_rpc::<MessageHeader>("stream-message");
    check_rpc::<Acknowledgement>("stream-acknowledgement");
    check_postcard::<RaftMessage>("raft-message");
    check_postcard::<RaftReply>("raft-reply");
    check_postcard::<SlotTable>("slot-table");
    check_postcard::<StoredLibrary>("function-library");
    check_postcard::<Report>("report");
}

#[test]
fn an_abridged_slot_table_is_frozen() {
    let mut table = all_variants::<SlotTable>().remove(0);
    for settings in table.settings.values_mut().map(Arc::make_mut) {
        settings
            .entries
            .insert("large".to_owned(), vec![0; 4096].into());
        settings.version = table.version;
    }
    check_messages(
        "slot-table-abridged",
        &[abridged::encode(&table, Some(table.full_version()))],
        |bytes| meaning(&postcard::from_bytes::<(SlotTable, Vec<String>)>(bytes).ok()?),
    );
}

/// An opening has a new random key each time, so only its acceptance counts. That covers the
/// greeting, the derivation of the key from the secret, and the ciphers.
#[test]
fn a_frozen_handshake_is_accepted() {
    let key = noise::stretch("the secret of the samples", CLUSTER_NAME);
    let secret = ClusterSecret::new(
        Secrets {
            own: &key,
            accepted: None,
        },
        CLUSTER_NAME,
        PROTOCOL_VERSION,
    );
    let traffic = Arc::default();
    let mut opening = vec![0; OPENING_BYTES];
    block_on(async {
        let (initiator, mut responder) = duplex(OPENING_BYTES);
        tokio::select! {
            _ = noise::initiate(Box::new(initiator), &secret, LinkClass::Control, &traffic) => panic!("no response was sent"),
            read = responder.read_exact(&mut opening) => read.expect("an opening"),
        }
    });
    read_messages("handshake", &[opening], |opening| {
        block_on(async {
            let (mut initiator, responder) = duplex(opening.len());
            initiator.write_all(opening).await.ok()?;
            noise::respond(Box::new(responder), &secret, &traffic)
                .await
                .ok()?;
            Some("an opening with the right secret".to_owned())
        })
    });
}

#[test]
fn the_headers_of_messages_are_frozen() {
    let decode = |fragment: &[u8]| Reassembler::new(LinkClass::Control).push(fragment).ok()?;
    let mut written = Vec::new();
    // The decoder tells which kinds exist, and which of them have a body.
    for number in 0..=u8::MAX {
        let mut empty = [0; HEADER_BYTES];
        empty[0] = number;
        let Some(message) = decode(&empty) else {
            continue;
        };
        for body in [&b""[..], b"body"] {
            let (header, part) = fragments(message.kind, 0x0102_0304, body)
                .next()
                .expect("a fragment");
            let fragment = [&header.expect("a header"), part].concat();
            written.extend(decode(&fragment).map(|_| fragment));
        }
    }
    check_messages("header", &written, |fragment| {
        Some(format!("{:?}", decode(fragment)?))
    });
}

#[test]
fn the_metadata_of_a_node_is_frozen() {
    let node = NodeMetadata {
        client_ip: Some([10, 0, 0, 1].into()),
        client_port: 6379,
        client_hostname: "inner.example".to_owned(),
        gateway_port: 6380,
        sentinel_port: 26379,
        external_host: "outer.example".to_owned(),
        external_port: 30001,
        zone: "north".to_owned(),
        weight: 2,
        lease_ms: 3,
        name: "first".to_owned(),
        has_dir: true,
        spread: SpreadDatabase::new(15).expect("a database"),
        table_generation: 6,
        table_version: TableVersion(7),
        cluster: ClusterId(8),
        cannot_vote: true,
        timeout_advice: Some(TimeoutAdvice {
            bottleneck: Bottleneck::Disk,
            timeout_ms: 1_500,
        }),
        distant_voters: vec![NodeId([17; 20])],
        memory: NodeMemory {
            used_bytes: 9,
            limit_bytes: 10,
        },
        key_count: KeyCount {
            keys: 11,
            slots: 12,
        },
        database_keys: [(1, 14), (15, 16)].into(),
        database_bytes: [(1, 1400), (15, 1600)].into(),
        totals: larder::hub::stats::cluster::NodeTotals {
            counters: [17, 18, 19, 20, 21],
            memory: [22, 23, 24, 25, 26],
            databases: std::array::from_fn(|db| [db as u64, 27, 28]),
        },
        cluster_counters: [29, 30, 31, 32, 33],
        clock_step: None,
    };
    let written = [node, NodeMetadata::default()].map(|node| {
        let lines = node
            .encode(NodeId([0xab; 20]), 13)
            .into_iter()
            .map(|(key, value)| format!("{key}={value}\n"));
        String::from_iter(lines).into_bytes()
    });
    check_messages("gossip-metadata", &written, |bytes| {
        let pairs = str::from_utf8(bytes)
            .ok()?
            .lines()
            .filter_map(|line| line.split_once('='));
        Some(format!("{:?}", metadata::decode(pairs).ok()?))
    });
}

/// The messages with which a gossiping node starts an exchange, and answers those of another.
async fn gossip_messages(address: SocketAddr) -> anyhow::Result<Vec<ChitchatMessage>> {
    let other = SocketAddr::new(address.ip(), address.port() + 1);
    let transport = ChannelTransport::default();
    let mut socket = transport.open(other).await?;
    let hour = Duration::from_secs(3600);
    let config = ChitchatConfig {
        chitchat_id: ChitchatId {
            node_id: "0123abcd".into(),
            generation_id: 300,
            gossip_advertise_addr: address,
        },
        cluster_id: CLUSTER_NAME.to_owned(),
        gossip_interval: hour,
        listen_addr: address,
        seed_nodes: vec![other.to_string()],
        failure_detector_config: FailureDetectorConfig::default(),
        marked_for_deletion_grace_period: hour,
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let _node = spawn_chitchat(
        config,
        vec![("zone".to_owned(), "north".to_owned())],
        &transport,
    )
    .await?;
    let mut messages = vec![socket.recv().await?.1];
    let syn = |name: &str| ChitchatMessage::Syn {
        cluster_id: name.to_owned(),
        digest: Default::default(),
    };
    let syn_ack = ChitchatMessage::SynAck {
        digest: Default::default(),
        delta: Default::default(),
    };
    for request in [syn(CLUSTER_NAME), syn_ack, syn("another")] {
        socket.send(address, request).await?;
        messages.push(socket.recv().await?.1);
    }
    Ok(messages)
}

#[test]
fn gossip_is_frozen() {
    let mut written = Vec::new();
    for address in ["10.0.0.1:16379", "[fd00::1]:16379"] {
        let messages =
            block_on(gossip_messages(address.parse().expect("an address"))).expect("messages");
        written.extend(
            messages
                .iter()
                .map(|message| codec::encode(message).expect("bytes")),
        );
    }
    check_messages("gossip", &written, |bytes| {
        Some(format!("{:?}", codec::decode(bytes, |_| true).ok()?))
    });
}

#[test]
fn published_messages_are_frozen() {
    let queues = ForwardQueues::new(1);
    queues.set_peers(true, true);
    queues.publish(b"news", b"first");
    queues.publish(b"weather", b"");
    check_messages(
        "publish",
        &[block_on(queues.next_outgoing()).records],
        |records| {
            let text = |(channel, message): (&[u8], &[u8])| {
                format!("{}: {}", channel.escape_ascii(), message.escape_ascii())
            };
            meaning(&Vec::from_iter(Records::new(records).map(text)))
        },
    );
}

#[test]
fn the_protocol_of_gateway_links_is_frozen() {
    let requests = encode_all(|message: &LinkMessage<'static>| {
        let mut bytes = Vec::new();
        message.encode_into(&mut bytes);
        bytes
    });
    check_messages("link-request", &requests, |mut bytes| {
        let request = Frame::read(&mut bytes, &mut Vec::new()).ok()?;
        let [Frame::Bulk(name), Frame::Bulk(fields)] = request.items() else {
            return None;
        };
        meaning(&LinkMessage::decode(
            OwnedArgs::from_slices(&[name, fields]).as_args(),
        )?)
    });
    let mut replies = encode_all(|refusal: &Refusal| {
        let mut reply = Reply::new(Proto::Resp2);
        refusal.write(&mut reply);
        let mut bytes = Vec::new();
        reply.take_into(&mut bytes);
        bytes
    });
    let mut aged = Reply::new(Proto::Resp2);
    write_age(&mut aged, Duration::from_micros(7));
    aged.take_into(replies.push_mut(Vec::new()));
    replies.extend([PROVISIONAL, RESERVED, SCRIPT_READ].map(<[u8]>::to_vec));
    check_messages("link-reply", &replies, |bytes| match bytes {
        PROVISIONAL => Some("provisional".to_owned()),
        RESERVED => Some("reserved".to_owned()),
        SCRIPT_READ => Some("read by a script".to_owned()),
        _ => match take_write_age(&mut bytes.to_vec()) {
            Some(age) => Some(format!("written {age:?} ago")),
            None => meaning(&Refusal::decode(bytes)?),
        },
    });
}
