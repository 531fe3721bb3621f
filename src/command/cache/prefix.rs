//! PREFIX: sets, removes and lists the rules for the keys with a prefix.

use crate::admin::introspect::help_row;
use crate::cache::{prefix_stats, rule_sources};
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, LOADING, NO_MULTI, NOSCRIPT, STALE};
use crate::core::spec::handling::{GatewayRule, NodeMerge, ReportMerge};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::reply_parts::{write_integer, write_optional, write_text};
use larder_cache_policy::prefix_rules::definition::{self, RuleOptions, RuleScope};
use larder_cache_policy::prefix_rules::lookup::Rule;
use larder_hub::events::action::{Action, Cause};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("prefix", SUBCOMMANDS)
    .group(CommandGroup::Server)
    .since("1.0.0")
    .summary("Manages the rules for the keys with a prefix.")
    .finish()];

const DB: Arg = Arg::integer("index").token("DB").optional();
const YES_OR_NO: &[Arg] = &[Arg::flag("yes", "YES"), Arg::flag("no", "NO")];

const SUBCOMMANDS: &[Spec] = &[
    row("set", set)
        .gateway(GatewayRule::Shared)
        .arity(-3)
        .flags(ADMIN | NOSCRIPT | NO_MULTI | LOADING | STALE)
        .summary("Creates or replaces the rule for the keys with a prefix.")
        .args(&[
            Arg::string("prefix"),
            DB,
            Arg::one_of("guard", YES_OR_NO).token("GUARD").optional(),
            Arg::one_of("refresh", YES_OR_NO)
                .token("REFRESH")
                .optional(),
            Arg::integer("percent").token("JITTER").optional(),
            Arg::integer("seconds").token("TTL").optional(),
            Arg::integer("max-seconds").token("MAXTTL").optional(),
            Arg::one_of("evict", YES_OR_NO).token("EVICT").optional(),
            Arg::one_of("compress", YES_OR_NO)
                .token("COMPRESS")
                .optional(),
        ])
        .reply(Schema::Ok)
        .finish(),
    row("del", del)
        .gateway(GatewayRule::Shared)
        .arity(-3)
        .flags(ADMIN | NOSCRIPT | NO_MULTI | LOADING | STALE)
        .summary("Removes a rule that PREFIX SET has created.")
        .args(&[Arg::string("prefix"), DB])
        .reply(Schema::Integer)
        .finish(),
    row("list", list)
        .gateway(GatewayRule::Shared)
        .arity(2)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .summary("Returns the rules in effect.")
        .reply(Schema::Array(&Schema::Map(
            &Schema::Bulk,
            &Schema::OneOf(&[Schema::BulkOrNull, Schema::Integer]),
        )))
        .finish(),
    row("stats", prefix_stats::stats)
        .gateway(GatewayRule::AllNodes(NodeMerge::Report(
            ReportMerge::Prefixes,
        )))
        .arity(-2)
        .flags(ADMIN | NOSCRIPT | NO_MULTI | STALE)
        .tips(&[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ])
        .summary(
            "Returns the use of this node's keys, for each rule and for the most used prefixes.",
        )
        .args(&[Arg::string("prefix").optional()])
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    row("resetstat", prefix_stats::reset)
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .arity(2)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .summary("Sets the counts of `PREFIX STATS` to zero.")
        .reply(Schema::Ok)
        .finish(),
    help_row("1.0.0", CommandGroup::Server, 0),
];

/// What the rows of all subcommands share.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity("O(N) where N is the number of rules.")
}

fn set(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let (scope, options) = parse(args)?;
    if scope
        .db
        .is_some_and(|db| db as u64 >= cx.worker.config().databases)
    {
        return Err(Error::err("DB index is out of range"));
    }
    rule_sources::change(cx, &scope, Some(options))?;
    cx.hub
        .record_action(&cx.session.client, Action::new(Cause::PrefixSet, 1), || {
            [format!("{scope}{options}")]
        });
    cx.reply.ok();
    Ok(())
}

fn del(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() != 3 && !(args.len() == 5 && args[3].eq_ignore_ascii_case(b"DB")) {
        return Err(Error::Syntax);
    }
    let (scope, _) = parse(args)?;
    let is_removed = rule_sources::change(cx, &scope, None)?;
    if !is_removed && cx.hub.rules.load().with_scope(&scope).is_some() {
        return Err(Error::err(format_args!(
            "the rule for {scope} comes from the configuration; remove it there, or override it with PREFIX SET"
        )));
    }
    if is_removed {
        cx.hub
            .record_action(&cx.session.client, Action::new(Cause::PrefixDel, 1), || {
                [scope.to_string()]
            });
    }
    cx.reply.integer(is_removed.into());
    Ok(())
}

fn parse(args: Args<'_>) -> Result<(RuleScope, RuleOptions), Error> {
    definition::parse(&args[2], args.from_index(3).iter()).map_err(Error::err)
}

fn list(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let rules = cx.hub.rules.load();
    cx.reply.array(rules.all().len());
    for rule in rules.all() {
        write_rule(cx.reply, rule);
    }
    Ok(())
}

fn write_rule(reply: &mut Reply, rule: &Rule) {
    let RuleOptions {
        guard,
        refresh,
        jitter_percent,
        ttl_seconds,
        max_ttl_seconds,
        is_pinned,
        is_plain,
    } = rule.options;
    let yes_or_no = |is_yes: bool| if is_yes { "yes" } else { "no" };

    reply.map(10);
    write_text(reply, "prefix", &rule.scope.prefix);
    write_optional(reply, "db", rule.scope.db.map(|db| db as u64));
    write_text(reply, "guard", yes_or_no(guard));
    write_text(reply, "refresh", yes_or_no(refresh));
    write_integer(reply, "jitter", jitter_percent.into());
    write_integer(reply, "ttl", ttl_seconds.into());
    write_integer(reply, "maxttl", max_ttl_seconds.into());
    write_text(reply, "evict", yes_or_no(!is_pinned));
    write_text(reply, "compress", yes_or_no(!is_plain));
    reply.bulk_str("source");
    reply.bulk_str(if rule.is_configured {
        "config"
    } else {
        "command"
    });
}
