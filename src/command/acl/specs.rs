//! The rows of ACL.

use crate::acl::inspect::{cat, dryrun, genpass, getuser, list, log, users, whoami};
use crate::acl::manage::{deluser, load, save, setuser};
use crate::admin::introspect::help_row;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, Flags, LOADING, NOSCRIPT, STALE};
use crate::core::spec::handling::{AuditRule, GatewayRule, NodeMerge, ReportMerge, SentinelRule};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::dispatch::redact;
use larder_resp::reply_schema::Schema;

const FLAGS: Flags = ADMIN | NOSCRIPT | LOADING | STALE;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("acl", SUBCOMMANDS)
    .group(CommandGroup::Server)
    .since("6.0.0")
    .summary("Manages users and their permissions.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    user_row("whoami", whoami)
        .arity(2)
        .complexity("O(1).")
        .summary("Returns the user of the connection.")
        .reply(Schema::Bulk)
        .finish(),
    user_row("cat", cat)
        .arity(-2)
        .complexity("O(N) where N is the number of categories or commands.")
        .summary("Lists the ACL categories, or the commands of one category.")
        .args(&[Arg::string("categoryname").display("category").optional()])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    admin_row("users", users, 2, "6.0.0")
        .sentinel(SentinelRule::ByPermission)
        .complexity("O(1).")
        .summary("Lists the names of the ACL users.")
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    admin_row("list", list, 2, "6.0.0")
        .sentinel(SentinelRule::ByPermission)
        .complexity("O(1).")
        .summary("Lists the ACL users with their rules.")
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    admin_row("getuser", getuser, 3, "6.0.0")
        .sentinel(SentinelRule::ByPermission)
        .complexity("O(1).")
        .summary("Returns the ACL rules of a user.")
        .history(&[
            ("6.2.0", "Added channels."),
            (
                "7.0.0",
                "Added selectors; key and channel patterns have the form of rules.",
            ),
        ])
        .args(&[Arg::string("username")])
        .reply(Schema::OneOf(&[
            Schema::Map(&Schema::Bulk, &Schema::Any),
            Schema::Null,
        ]))
        .finish(),
    admin_row("setuser", setuser, -3, "6.0.0")
        .audit(AuditRule::Settings)
        .complexity("O(N) where N is the number of rules.")
        .summary("Creates a user or changes its rules. In a cluster, all nodes get the change.")
        .history(&[
            ("6.2.0", "Added channel patterns."),
            ("7.0.0", "Added selectors and key permissions."),
        ])
        .args(&[
            Arg::string("username"),
            Arg::string("rule").optional().multiple(),
        ])
        .secret_args(redact::acl_rules)
        .reply(Schema::Ok)
        .finish(),
    admin_row("deluser", deluser, -3, "6.0.0")
        .audit(AuditRule::Settings)
        .complexity("O(N) where N is the number of users and clients.")
        .summary(
            "Deletes users and closes their connections. In a cluster, all nodes get the change.",
        )
        .args(&[Arg::string("username").multiple()])
        .reply(Schema::Integer)
        .finish(),
    admin_row("dryrun", dryrun, -4, "7.0.0")
        .sentinel(SentinelRule::ByPermission)
        .complexity("O(1).")
        .summary("Says whether a user may run a command, without running it.")
        .args(&[
            Arg::string("username"),
            Arg::string("command"),
            Arg::string("arg").optional().multiple(),
        ])
        .reply(Schema::OneOf(&[Schema::Ok, Schema::Bulk]))
        .finish(),
    admin_row("log", log, -2, "6.0.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::Report(ReportMerge::Log)))
        .sentinel(SentinelRule::ByPermission)
        .complexity("O(N) where N is the number of entries.")
        .summary("Lists or clears the latest wrong passwords and denied commands.")
        .history(&[("7.2.0", "Added the ID and the timestamps of an entry.")])
        .args(&[Arg::one_of(
            "operation",
            &[Arg::integer("count"), Arg::flag("reset", "RESET")],
        )
        .optional()])
        .reply(Schema::OneOf(&[
            Schema::Ok,
            Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)),
        ]))
        .finish(),
    admin_row("load", load, 2, "6.0.0")
        .complexity("O(N) where N is the number of users.")
        .summary("Replaces the users of this node by those of `aclfile`.")
        .reply(Schema::Ok)
        .finish(),
    admin_row("save", save, 2, "6.0.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .complexity("O(N) where N is the number of users.")
        .summary("Writes the users to `aclfile`.")
        .reply(Schema::Ok)
        .finish(),
    user_row("genpass", genpass)
        .arity(-2)
        .complexity("O(1).")
        .summary("Returns a random password.")
        .args(&[Arg::integer("bits").optional()])
        .reply(Schema::Bulk)
        .finish(),
    Spec {
        sentinel: SentinelRule::ByPermission,
        ..help_row("6.0.0", CommandGroup::Server, 0)
    },
];

/// The row of a subcommand that is not only for administrators.
const fn user_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(NOSCRIPT | LOADING | STALE)
        .sentinel(SentinelRule::ByPermission)
        .gateway(GatewayRule::Shared)
        .group(CommandGroup::Server)
        .since("6.0.0")
}

const fn admin_row(
    name: &'static str,
    handler: Handler,
    arity: i32,
    since: &'static str,
) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(arity)
        .flags(FLAGS)
        .gateway(GatewayRule::Shared)
        .group(CommandGroup::Server)
        .since(since)
}
