//! SAVE, BGSAVE and LASTSAVE. Another thread does the work, so SAVE delays only its own client.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, FAST, LOADING, NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT, STALE};
use crate::core::spec::handling::{GatewayRule, NodeMerge, ReportMerge};
use crate::core::spec::{CommandGroup, Spec, category};
use crate::core::wait::Progress;
use larder_base::wait::Wait;
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::{Restriction, SavePace};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("save", save)
        .arity(1)
        .flags(ADMIN | NOSCRIPT | NO_ASYNC_LOADING | NO_MULTI)
        .group(CommandGroup::Server)
        .since("1.0.0")
        .gateway(GatewayRule::Rejected)
        .complexity("O(N) where N is the total number of keys in all databases.")
        .summary("Saves a snapshot in `dir` and replies when it is complete. Other clients are served during that time.")
        .reply(Schema::Ok)
        .finish(),
    Spec::new("bgsave", bgsave)
        .arity(-1)
        .flags(ADMIN | NOSCRIPT | NO_ASYNC_LOADING)
        .group(CommandGroup::Server)
        .since("1.0.0")
        .gateway(GatewayRule::Rejected)
        .complexity("O(1).")
        .summary("Saves a snapshot in `dir` in the background.")
        .args(&[Arg::flag("schedule", "SCHEDULE").optional().since("3.2.2")])
        .reply(Schema::Simple)
        .finish(),
    Spec::new("lastsave", lastsave)
        .gateway(GatewayRule::AllNodes(NodeMerge::Report(ReportMerge::Earliest)))
        .arity(1)
        .flags(LOADING | STALE | FAST)
        .categories(category::ADMIN | category::DANGEROUS)
        .tips(&["nondeterministic_output"])
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Returns the Unix time of the last successful snapshot, or of the server's start.")
        .reply(Schema::Integer)
        .finish(),
];

/// The error of a command that needs `dir`.
pub(crate) const NO_DIR: Error =
    Error::Fixed("ERR there is no directory for snapshots: start the server with --dir");

/// Unix time of the last successful snapshot, or of the start.
pub(crate) fn last_save_seconds(hub: &Hub) -> u64 {
    hub.persistence
        .status()
        .save
        .succeeded_at
        .max(hub.process.started_at)
        .as_millis()
        / 1000
}

/// Returns the number of attempts at the end of the new snapshot.
fn request(cx: &mut Cx<'_>, pace: SavePace) -> Result<u64, Error> {
    if cx.worker.config().dir.is_empty() {
        return Err(NO_DIR);
    }
    if cx.hub.persistence.has(Restriction::Loading) {
        return Err(Error::Loading);
    }

    match cx.hub.persistence.request_save(pace, cx.unix_time()) {
        Ok(attempts) => Ok(attempts),
        // In Redis, the snapshot of SAVE or FLUSHALL delays other commands, and fails none.
        Err(SavePace::Full) if !cx.data.keeps_locks => Err(Error::wait(Wait::Save)),
        Err(_) => Err(Error::Fixed("ERR Background save already in progress")),
    }
}

fn save(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let awaited = match cx.session.progress() {
        Some(&Progress::Save { attempts }) => attempts,
        _ => request(cx, SavePace::Full)?,
    };

    let status = cx.hub.persistence.status().save.clone();
    if status.successes + status.failures < awaited {
        cx.session.waiting_mut().progress = Some(Progress::Save { attempts: awaited });
        return Err(Error::wait(Wait::Save));
    }

    if let Some((began, ended)) = status.last_attempt {
        cx.earlier_work_ns = ended.since(began).as_nanos() as u64;
    }
    if let Some(reason) = status.error {
        return Err(Error::err(reason));
    }
    cx.reply.ok();
    Ok(())
}

fn bgsave(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() > 2
        || args
            .get(1)
            .is_some_and(|word| !word.eq_ignore_ascii_case(b"schedule"))
    {
        return Err(Error::Syntax);
    }
    request(cx, SavePace::Background)?;
    cx.reply.simple("Background saving started");
    Ok(())
}

fn lastsave(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.reply.integer(last_save_seconds(cx.hub) as i64);
    Ok(())
}
