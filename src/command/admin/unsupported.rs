//! Redis commands that Larder does not support: BGREWRITEAOF and MIGRATE. They return an error,
//! which is better than a false success.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, NO_ASYNC_LOADING, NOSCRIPT, WRITE};
use crate::core::spec::handling::GatewayRule;
use crate::core::spec::key_spec::{ACCESS, DELETE, INCOMPLETE, KeyFlags, KeySpec, RW};
use crate::core::spec::{CommandGroup, Spec, category};
use crate::dispatch::redact;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("bgrewriteaof", no_append_only_file)
        .gateway(GatewayRule::Shared)
        .arity(1)
        .flags(ADMIN | NOSCRIPT | NO_ASYNC_LOADING)
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity(COMPLEXITY)
        .summary(SUMMARY)
        .reply(Schema::Nothing)
        .finish(),
    Spec::new("migrate", no_migration)
        .arity(-6)
        .flags(WRITE)
        .keys(&[
            KeySpec::at(3).flags(RW | ACCESS | DELETE),
            KeySpec::keyword("KEYS", -2)
                .find_range(-1, 1, 0)
                .flags(RW | ACCESS | DELETE | INCOMPLETE),
        ])
        .key_finder(migrated_keys)
        .categories(category::DANGEROUS)
        .tips(&["nondeterministic_output"])
        .group(CommandGroup::Generic)
        .since("2.6.0")
        .secret_args(redact::migrate)
        .complexity(COMPLEXITY)
        .summary(SUMMARY)
        .args(MIGRATE_ARGS)
        .reply(Schema::Nothing)
        .finish(),
];

const COMPLEXITY: &str = "O(1).";
const SUMMARY: &str = "Not supported. Returns an error that gives the reason.";

const MIGRATE_ARGS: &[Arg] = &[
    Arg::string("host"),
    Arg::integer("port"),
    Arg::one_of(
        "key-selector",
        &[Arg::key("key", 0), Arg::flag("empty-string", "\"\"")],
    ),
    Arg::integer("destination-db"),
    Arg::integer("timeout"),
    Arg::flag("copy", "COPY").optional().since("3.0.0"),
    Arg::flag("replace", "REPLACE").optional().since("3.0.0"),
    Arg::one_of(
        "authentication",
        &[
            Arg::string("password").token("AUTH").since("4.0.7"),
            Arg::block(
                "username-password",
                &[Arg::string("username"), Arg::string("password")],
            )
            .token("AUTH2")
            .since("6.0.0"),
        ],
    )
    .optional(),
    Arg::key("key", 1)
        .token("KEYS")
        .optional()
        .multiple()
        .since("3.0.6"),
];

/// Visits the key argument or, if that is empty, the keys after KEYS. As in Redis, a request with
/// both has no keys.
fn migrated_keys(args: Args<'_>, visit: &mut dyn FnMut(usize, KeyFlags)) -> bool {
    const FLAGS: KeyFlags = RW | ACCESS | DELETE;
    let mut at = 6;
    while at < args.len() {
        let word = args[at].to_ascii_lowercase();
        match word.as_slice() {
            b"keys" if !args[3].is_empty() => return true,
            b"keys" => {
                for key in at + 1..args.len() {
                    visit(key, FLAGS | INCOMPLETE);
                }
                return true;
            }
            b"auth" => at += 2,
            b"auth2" => at += 3,
            _ => at += 1,
        }
    }
    visit(3, FLAGS);
    true
}

fn no_append_only_file(_: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    Err(Error::Fixed("ERR there is no append-only file: use BGSAVE"))
}

fn no_migration(_: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    Err(Error::Fixed(
        "ERR MIGRATE is not supported: copy keys with DUMP, PTTL and RESTORE",
    ))
}
