//! PUBLISH and SPUBLISH.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, Flags, LOADING, MAY_REPLICATE, PUBSUB, STALE};
use crate::core::spec::handling::{ChannelArgs, GatewayRule};
use crate::core::spec::key_spec::{KeySpec, NOT_KEY};
use crate::core::spec::{CommandGroup, Spec};
use crate::pubsub::DEPARTED;
use larder_hub::pubsub::SubscriptionKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("publish", publish)
        .arity(3)
        .flags(FLAGS)
        .channels(ChannelArgs::First)
        .group(CommandGroup::PubSub)
        .since("2.0.0")
        .gateway(GatewayRule::AnyNode)
        .complexity(
            "O(N+M), N the number of subscribers, M the number of patterns with a matching prefix.",
        )
        .summary("Publishes a message to a channel.")
        .args(&[Arg::string("channel"), Arg::string("message")])
        .reply(Schema::Integer)
        .finish(),
    Spec::new("spublish", spublish)
        .arity(3)
        .flags(FLAGS)
        .channels(ChannelArgs::First)
        .keys(&[KeySpec::at(1).flags(NOT_KEY)])
        .group(CommandGroup::PubSub)
        .since("7.0.0")
        .complexity("O(N), N the number of subscribers.")
        .summary("Publishes a message to a shard channel.")
        .args(&[Arg::string("shardchannel"), Arg::string("message")])
        .reply(Schema::Integer)
        .finish(),
];

const FLAGS: Flags = PUBSUB | LOADING | STALE | FAST | MAY_REPLICATE;

fn publish(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    // A script or transaction could not be redirected.
    if cx.hub.pubsub.has_departed() {
        return Err(DEPARTED);
    }
    let limits = cx.worker.config().client_output_buffer_limit;
    let receivers = cx
        .hub
        .pubsub
        .publish(&args[1], &args[2], &limits, cx.unix_time());
    cx.hub.pubsub.forward.publish(&args[1], &args[2]);
    cx.hub
        .persistence
        .replica_feed
        .publish("PUBLISH", &args[1], &args[2]);
    write_receivers(cx, SubscriptionKind::Channel, &args[1], receivers);
    Ok(())
}

fn spublish(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let limits = cx.worker.config().client_output_buffer_limit;
    let receivers = cx
        .hub
        .pubsub
        .publish_shard(&args[1], &args[2], &limits, cx.unix_time());
    cx.hub.pubsub.forward.publish_shard(&args[1], &args[2]);
    cx.hub
        .persistence
        .replica_feed
        .publish("SPUBLISH", &args[1], &args[2]);
    write_receivers(cx, SubscriptionKind::Shard, &args[1], receivers);
    Ok(())
}

/// A gateway counts the receivers of all nodes. A cluster client gets those of this one, as from
/// Redis Cluster.
fn write_receivers(cx: &mut Cx<'_>, kind: SubscriptionKind, channel: &[u8], mut receivers: usize) {
    if cx.session.serves_gateway() {
        receivers += cx.hub.pubsub.subscriber_counts.receivers(kind, channel);
    }
    cx.reply.integer(receivers as i64);
}
