//! PUBSUB: lists and counts subscriptions.

use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{LOADING, PUBSUB, STALE};
use crate::core::spec::handling::{GatewayRule, NodeMerge};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::elements::checked_pattern;
use crate::reply_parts::write_strings;
use larder_base::glob;
use larder_hub::pubsub::SubscriptionKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

pub(crate) const COMMANDS: &[Spec] = &[Spec::container("pubsub", SUBCOMMANDS)
    .group(CommandGroup::PubSub)
    .categories_exactly(0)
    .since("2.8.0")
    .summary("Shows active channels and subscriptions.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    row("channels", channels, -2, "2.8.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::Union))
        .complexity("O(N), N the number of active channels.")
        .summary("Lists the channels with subscribers, without patterns.")
        .args(&[Arg::pattern("pattern").optional()])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    row("numsub", numsub, -2, "2.8.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::SumByName))
        .complexity("O(N), N the number of channels requested.")
        .summary("Counts the subscribers of channels, without patterns.")
        .args(&[Arg::string("channel").optional().multiple()])
        .reply(COUNTED)
        .finish(),
    row("numpat", numpat, 2, "2.8.0")
        .gateway(GatewayRule::Shared)
        .complexity("O(1).")
        .summary("Counts the patterns with subscribers.")
        .reply(Schema::Integer)
        .finish(),
    row("shardchannels", shardchannels, -2, "7.0.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::Union))
        .complexity("O(N), N the number of active shard channels.")
        .summary("Lists the shard channels with subscribers.")
        .args(&[Arg::pattern("pattern").optional()])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    row("shardnumsub", shardnumsub, -2, "7.0.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::SumByName))
        .complexity("O(N), N the number of shard channels requested.")
        .summary("Counts the subscribers of shard channels.")
        .args(&[Arg::string("shardchannel").optional().multiple()])
        .reply(COUNTED)
        .finish(),
    help_row("6.2.0", CommandGroup::PubSub, 0),
];

/// Alternating names and counts, flat in both protocols.
const COUNTED: Schema = Schema::Array(&Schema::OneOf(&[Schema::Bulk, Schema::Integer]));

const fn row(name: &'static str, handler: Handler, arity: i32, since: &'static str) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(arity)
        .flags(PUBSUB | LOADING | STALE)
        .group(CommandGroup::PubSub)
        .since(since)
}

fn channels(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    list(cx, args, SubscriptionKind::Channel)
}

fn shardchannels(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    list(cx, args, SubscriptionKind::Shard)
}

fn list(cx: &mut Cx<'_>, args: Args<'_>, kind: SubscriptionKind) -> Result<(), Error> {
    if args.len() > 3 {
        return Err(Error::bad_subcommand("pubsub", &args[1]));
    }
    let mut names = cx.hub.pubsub.active_names(kind);
    if let Some(pattern) = args.get(2).map(checked_pattern).transpose()? {
        names.retain(|name| glob::matches(pattern, name, false));
    }
    write_strings(cx.reply, &names);
    Ok(())
}

fn numsub(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    count(cx, args, SubscriptionKind::Channel);
    Ok(())
}

fn shardnumsub(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    count(cx, args, SubscriptionKind::Shard);
    Ok(())
}

fn count(cx: &mut Cx<'_>, args: Args<'_>, kind: SubscriptionKind) {
    let names = args.from_index(2);
    cx.reply.array(2 * names.len());
    for name in names.iter() {
        cx.reply.bulk(name);
        cx.reply
            .integer(cx.hub.pubsub.subscribers(kind, name) as i64);
    }
}

fn numpat(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let pubsub = &cx.hub.pubsub;
    let patterns = if cx.session.serves_gateway() {
        pubsub.subscriber_counts.patterns()
    } else {
        pubsub.len(SubscriptionKind::Pattern)
    };
    cx.reply.integer(patterns as i64);
    Ok(())
}
