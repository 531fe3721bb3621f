//! HOTKEYS: the keys with the most requests, from the samples of [`larder_hub::stats::usage`].
//!
//! The reply has the form of Valkey 9.2. Redis 8 has another one, and samples only after HOTKEYS
//! START.

use crate::acl::check::key_reader;
use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::spec::flags::{ADMIN, NOSCRIPT};
use crate::core::spec::handling::{GatewayRule, NodeMerge};
use crate::core::spec::{CommandGroup, Spec};
use crate::reply_parts::{write_integer, write_text};
use larder_hub::stats::usage::HOT_KEYS_MAX;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("hotkeys", SUBCOMMANDS)
    .group(CommandGroup::Server)
    .since("8.6.0")
    .summary("Shows the keys with the most requests.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    Spec::new("get", get)
        .arity(2)
        .flags(ADMIN | NOSCRIPT)
        .tips(&[
            "nondeterministic_output",
            "request_policy:special",
            "response_policy:special",
        ])
        .group(CommandGroup::Server)
        .since("8.6.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::HotKeys))
        .complexity("O(1).")
        .summary("Returns the keys with the most requests in the last seconds.")
        .reply(Schema::Array(&Schema::Map(
            &Schema::Bulk,
            &Schema::OneOf(&[Schema::Bulk, Schema::Integer]),
        )))
        .finish(),
    Spec::new("reset", reset)
        .arity(2)
        .flags(ADMIN | NOSCRIPT)
        .tips(&["request_policy:special"])
        .group(CommandGroup::Server)
        .since("8.6.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .complexity("O(1).")
        .summary("Forgets the requests so far.")
        .reply(Schema::Ok)
        .finish(),
    help_row("8.6.0", CommandGroup::Server, 0),
];

fn get(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let may_read = key_reader(cx.hub, cx.session);
    let all = cx.hub.stats.usage.hot_keys(cx.worker.clock.mono_time());
    let shown: Vec<_> = all
        .iter()
        .filter(|key| may_read(&key.name))
        .take(HOT_KEYS_MAX)
        .collect();
    cx.reply.array(shown.len());
    for key in shown {
        cx.reply.map(3);
        write_text(cx.reply, "key", &key.name);
        write_integer(cx.reply, "db", key.db as i64);
        // The gateway expects this number at the end.
        write_integer(cx.reply, "qps", key.per_second as i64);
    }
    Ok(())
}

fn reset(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.hub.stats.usage.reset_keys(cx.worker.clock.mono_time());
    cx.reply.ok();
    Ok(())
}
