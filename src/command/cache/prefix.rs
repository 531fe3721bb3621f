//! PREFIX: sets, removes and lists the rules for the keys with a prefix.

use crate::admin::introspect::help_row;
use crate::cache::{prefix_stats, rule_sources};
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, LOADING, NO_MULTI, NOSCRIPT, STALE};
use crate::core::spec::{CommandGroup, Spec};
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
    .complexity("Depends on the subcommand.")
    .summary("Manages the rules for the keys with a prefix.")
    .finish()];

const DB: Arg = Arg::integer("index").token("DB").optional();
const YES_OR_NO: &[Arg] = &[Arg::flag("yes", "YES"), Arg::flag("no", "NO")];

const SUBCOMMANDS: &[Spec] = &[
    Spec::new("set", set)
        .arity(-3)
        .flags(ADMIN | NOSCRIPT | NO_MULTI | LOADING | STALE)
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity("O(N) where N is the number of rules.")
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
    Spec::new("del", del)
        .arity(-3)
        .flags(ADMIN | NOSCRIPT | NO_MULTI | LOADING | STALE)
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity("O(N) where N is the number of rules.")
        .summary("Removes a rule that PREFIX SET has created.")
        .args(&[Arg::string("prefix"), DB])
        .reply(Schema::Integer)
        .finish(),
    Spec::new("list", list)
        .arity(2)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity("O(N) where N is the number of rules.")
        .summary("Returns the rules in effect.")
        .reply(Schema::Array(&Schema::Map(
            &Schema::Bulk,
            &Schema::OneOf(&[Schema::BulkOrNull, Schema::Integer]),
        )))
        .finish(),
    Spec::new("stats", prefix_stats::stats)
        .arity(-2)
        .flags(ADMIN | NOSCRIPT | NO_MULTI | STALE)
        .tips(&[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ])
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity("O(N) where N is the number of rules.")
        .summary(
            "Returns the use of this node's keys, for each rule and for the most used prefixes.",
        )
        .args(&[Arg::string("prefix").optional()])
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    Spec::new("resetstat", prefix_stats::reset)
        .arity(2)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity("O(N) where N is the number of rules.")
        .summary("Sets the counts of `PREFIX STATS` to zero.")
        .reply(Schema::Ok)
        .finish(),
    help_row("1.0.0", CommandGroup::Server, 0),
];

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
    reply.bulk_str("prefix");
    reply.bulk(&rule.scope.prefix);
    reply.bulk_str("db");
    match rule.scope.db {
        Some(db) => reply.integer(db as i64),
        None => reply.null(),
    }
    reply.bulk_str("guard");
    reply.bulk_str(yes_or_no(guard));
    reply.bulk_str("refresh");
    reply.bulk_str(yes_or_no(refresh));
    for (name, number) in [
        ("jitter", jitter_percent.into()),
        ("ttl", ttl_seconds),
        ("maxttl", max_ttl_seconds),
    ] {
        reply.bulk_str(name);
        reply.integer(number.into());
    }
    reply.bulk_str("evict");
    reply.bulk_str(yes_or_no(!is_pinned));
    reply.bulk_str("compress");
    reply.bulk_str(yes_or_no(!is_plain));
    reply.bulk_str("source");
    reply.bulk_str(if rule.is_configured {
        "config"
    } else {
        "command"
    });
}
