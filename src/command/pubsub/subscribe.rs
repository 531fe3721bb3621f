//! SUBSCRIBE, UNSUBSCRIBE and their variants. Each channel or pattern gets a push message as its
//! reply.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{Flags, LOADING, NOSCRIPT, PUBSUB, STALE};
use crate::core::spec::handling::{ChannelArgs, GatewayRule, SentinelRule};
use crate::core::spec::key_spec::{KeySpec, NOT_KEY};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::elements::checked_pattern;
use crate::dispatch::locks;
use crate::pubsub::{DEPARTED, deliver_queued, push_reply};
use larder_base::wait::Wait;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_hub::pubsub::SubscriptionKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

pub(crate) const COMMANDS: &[Spec] = &[
    row("subscribe", subscribe, -2, "2.0.0")
        .sentinel(SentinelRule::Discovery)
        .channels(ChannelArgs::All)
        .gateway(GatewayRule::Connection)
        .complexity("O(N), N the number of channels.")
        .summary("Subscribes to channels.")
        .args(&[Arg::string("channel").multiple()])
        .reply(SUBSCRIBED)
        .finish(),
    row("unsubscribe", unsubscribe, -1, "2.0.0")
        .sentinel(SentinelRule::Discovery)
        .gateway(GatewayRule::Connection)
        .complexity("O(N), N the number of channels.")
        .summary("Unsubscribes from channels, or from all without arguments.")
        .args(&[Arg::string("channel").optional().multiple()])
        .reply(UNSUBSCRIBED)
        .finish(),
    row("psubscribe", psubscribe, -2, "2.0.0")
        .sentinel(SentinelRule::Discovery)
        .channels(ChannelArgs::Patterns)
        .gateway(GatewayRule::Connection)
        .complexity("O(N), N the number of patterns.")
        .summary("Subscribes to channels that match a pattern.")
        .args(&[Arg::block("pattern", &[Arg::pattern("pattern")]).multiple()])
        .reply(SUBSCRIBED)
        .finish(),
    row("punsubscribe", punsubscribe, -1, "2.0.0")
        .sentinel(SentinelRule::Discovery)
        .gateway(GatewayRule::Connection)
        .complexity("O(N), N the number of patterns.")
        .summary("Unsubscribes from patterns, or from all without arguments.")
        .args(&[Arg::pattern("pattern").optional().multiple()])
        .reply(UNSUBSCRIBED)
        .finish(),
    row("ssubscribe", ssubscribe, -2, "7.0.0")
        .channels(ChannelArgs::All)
        .keys(SHARD_CHANNELS)
        .complexity("O(N), N the number of shard channels.")
        .summary("Subscribes to shard channels.")
        .args(&[Arg::string("shardchannel").multiple()])
        .reply(SUBSCRIBED)
        .finish(),
    row("sunsubscribe", sunsubscribe, -1, "7.0.0")
        .keys(SHARD_CHANNELS)
        .complexity("O(N), N the number of shard channels.")
        .summary("Unsubscribes from shard channels, or from all without arguments.")
        .args(&[Arg::string("shardchannel").optional().multiple()])
        .reply(UNSUBSCRIBED)
        .finish(),
];

/// Subscriptions of a client without a password, and the bytes of their names. All events of a
/// Sentinel fit.
const ANONYMOUS_SUBSCRIPTIONS_MAX: usize = 64;
const ANONYMOUS_NAMES_MAX_BYTES: usize = 2048;

const FLAGS: Flags = PUBSUB | NOSCRIPT | LOADING | STALE;
const SHARD_CHANNELS: &[KeySpec] = &[KeySpec::range(1, -1, 1).flags(NOT_KEY)];
const SUBSCRIBED: Schema = Schema::Push(&[Schema::Bulk, Schema::Bulk, Schema::Integer]);
const UNSUBSCRIBED: Schema = Schema::Push(&[Schema::Bulk, Schema::BulkOrNull, Schema::Integer]);

const fn row(name: &'static str, handler: Handler, arity: i32, since: &'static str) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(arity)
        .flags(FLAGS)
        .group(CommandGroup::PubSub)
        .since(since)
}

/// Bounds the subscriptions of a client that uses the Sentinel port without a password.
fn check_anonymous(cx: &Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if cx.session.authenticated {
        return Ok(());
    }
    let client = &cx.session.client;
    let names = args.from_index(1);
    let count: u32 = client
        .subscriptions
        .iter()
        .map(|count| count.load(Ordering::Relaxed))
        .sum();
    let bytes = client.subscribed_bytes.load(Ordering::Relaxed)
        + names.iter().map(<[u8]>::len).sum::<usize>();
    if count as usize + names.len() <= ANONYMOUS_SUBSCRIPTIONS_MAX
        && bytes <= ANONYMOUS_NAMES_MAX_BYTES
    {
        return Ok(());
    }
    Err(Error::err(format_args!(
        "a client without a password may have {ANONYMOUS_SUBSCRIPTIONS_MAX} subscriptions with names of \
        {ANONYMOUS_NAMES_MAX_BYTES} bytes in all; send AUTH first"
    )))
}

fn subscribe(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_anonymous(cx, args)?;
    subscribe_to(cx, args, SubscriptionKind::Channel)
}

fn psubscribe(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_anonymous(cx, args)?;
    for pattern in args.iter() {
        checked_pattern(pattern).map(drop)?;
    }
    subscribe_to(cx, args, SubscriptionKind::Pattern)
}

fn ssubscribe(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    // Redis allows the other two within MULTI only for compatibility.
    if cx.data.keeps_locks {
        return Err(Error::Fixed(
            "ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client",
        ));
    }
    subscribe_to(cx, args, SubscriptionKind::Shard)
}

fn unsubscribe(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    unsubscribe_from(cx, args, SubscriptionKind::Channel);
    Ok(())
}

fn punsubscribe(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    unsubscribe_from(cx, args, SubscriptionKind::Pattern);
    Ok(())
}

fn sunsubscribe(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    unsubscribe_from(cx, args, SubscriptionKind::Shard);
    Ok(())
}

fn subscribe_to(cx: &mut Cx<'_>, args: Args<'_>, kind: SubscriptionKind) -> Result<(), Error> {
    let pubsub = cx.hub.subscriptions_of(&cx.session.client);
    // Many clients ignore the error when they subscribe again after a disconnect, so the connection
    // closes, too.
    if pubsub.close_if_departed(&cx.session.client) {
        return Err(DEPARTED);
    }

    // The other nodes must send their keyspace events before the reply says so. A transaction
    // cannot wait for that.
    if cx.session.via_gateway()
        && !cx.data.keeps_locks
        && pubsub.forward.has_peers()
        && args
            .from_index(1)
            .iter()
            .any(|name| pubsub.may_match_events(kind, name))
        && !pubsub.event_demand.request(cx.hub.clock.mono_time())
    {
        return Err(Error::wait(Wait::KeyspaceEvents));
    }

    let word = match kind {
        SubscriptionKind::Channel => "subscribe",
        SubscriptionKind::Pattern => "psubscribe",
        SubscriptionKind::Shard => "ssubscribe",
    };
    for name in args.from_index(1).iter() {
        change_subscription(cx, kind, name, |hub, client| {
            hub.subscriptions_of(client).subscribe(kind, name, client)
        });
        if cx.session.subscriptions.insert(kind, name) {
            cx.session
                .client
                .subscribed_bytes
                .fetch_add(name.len(), Ordering::Relaxed);
        }
        confirm(cx, word, Some(name), kind);
    }

    await_announcement(cx);
    // The node may have departed since the first check.
    pubsub.close_if_departed(&cx.session.client);
    Ok(())
}

/// Lets the reply of a gateway wait until PUBLISH counts its client on all nodes. Without a lease,
/// it would wait for that, too.
fn await_announcement(cx: &mut Cx<'_>) {
    let pubsub = &cx.hub.pubsub;
    if cx.session.via_gateway() && cx.worker.has_lease && pubsub.forward.has_peers() {
        let writes = cx.session.replicated_writes.get_or_insert_default();
        writes.await_announcement(pubsub.subscriber_counts.changes(), cx.worker.failovers);
    }
}

/// Starts or ends a subscription. If that may turn keyspace events on or off, it locks all shards.
/// A transaction then reserves its own shards, and publishes its changes so far.
fn change_subscription(
    cx: &mut Cx<'_>,
    kind: SubscriptionKind,
    name: &[u8],
    run: impl FnOnce(&Hub, &Arc<Client>) -> bool,
) -> bool {
    let hub = cx.hub;
    let client = Arc::clone(&cx.session.client);
    if !cx.data.keeps_locks || !hub.pubsub.may_match_events(kind, name) {
        return run(hub, &client);
    }
    let changed = locks::with_reservation(cx, || run(hub, &client));
    cx.data.event_classes = hub.keyspace_events.enabled_classes();
    changed
}

fn unsubscribe_from(cx: &mut Cx<'_>, args: Args<'_>, kind: SubscriptionKind) {
    let word = match kind {
        SubscriptionKind::Channel => "unsubscribe",
        SubscriptionKind::Pattern => "punsubscribe",
        SubscriptionKind::Shard => "sunsubscribe",
    };

    if args.len() > 1 {
        for name in args.from_index(1).iter() {
            end_subscription(cx, kind, name);
            if cx.session.subscriptions.remove(kind, name) {
                cx.session
                    .client
                    .subscribed_bytes
                    .fetch_sub(name.len(), Ordering::Relaxed);
            }
            confirm(cx, word, Some(name), kind);
        }
        return await_announcement(cx);
    }

    let mut ended = false;
    for name in cx.session.subscriptions.take(kind) {
        cx.session
            .client
            .subscribed_bytes
            .fetch_sub(name.len(), Ordering::Relaxed);
        if end_subscription(cx, kind, &name) {
            confirm(cx, word, Some(&name), kind);
            ended = true;
        }
    }
    if !ended {
        confirm(cx, word, None, kind);
    }
    await_announcement(cx);
}

/// Ends a subscription. Returns false if there was none.
fn end_subscription(cx: &mut Cx<'_>, kind: SubscriptionKind, name: &[u8]) -> bool {
    let was_there = change_subscription(cx, kind, name, |hub, client| {
        hub.subscriptions_of(client).unsubscribe(kind, name, client)
    });
    // Messages precede the confirmation that the subscription has ended. Within EXEC a client would
    // take them for replies.
    if was_there && !cx.data.keeps_locks {
        deliver_queued(cx.session, cx.reply);
    }
    was_there
}

/// Confirms a subscription or its end, with the number of remaining subscriptions. Shard channels
/// are counted separately.
fn confirm(cx: &mut Cx<'_>, word: &str, name: Option<&[u8]>, kind: SubscriptionKind) {
    let counts = cx
        .session
        .client
        .subscriptions
        .each_ref()
        .map(|count| count.load(Ordering::Relaxed));
    let [channels, patterns, shards] = counts.map(i64::from);
    let out = push_reply(cx.session, cx.reply);
    out.push(3);
    out.bulk_str(word);
    match name {
        Some(name) => out.bulk(name),
        None => out.null(),
    }
    out.integer(if kind == SubscriptionKind::Shard {
        shards
    } else {
        channels + patterns
    });
}
