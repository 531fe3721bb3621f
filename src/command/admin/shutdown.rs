//! SHUTDOWN: requests the shutdown of the server, or aborts it.

use crate::admin::persistence::save::NO_DIR;
use crate::core::context::Cx;
use crate::core::session::Closing;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, ALLOW_BUSY, LOADING, NO_MULTI, NOSCRIPT, STALE};
use crate::core::spec::handling::GatewayRule;
use crate::core::spec::{CommandGroup, Spec};
use crate::core::wait::Progress;
use larder_base::wait::Wait;
use larder_hub::mailboxes::persistence::Ending;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::new("shutdown", shutdown)
    .gateway(GatewayRule::OneNode)
    .arity(-1)
    .flags(ADMIN | NOSCRIPT | LOADING | STALE | NO_MULTI | ALLOW_BUSY)
    .group(CommandGroup::Server)
    .since("1.0.0")
    .complexity("O(N) where N is the number of connected clients.")
    .summary("Shuts the server down after the clients have received their replies, or at once.")
    .history(&[("7.0.0", "Added the `NOW`, `FORCE` and `ABORT` options.")])
    .args(&[
        Arg::one_of(
            "save-selector",
            &[Arg::flag("nosave", "NOSAVE"), Arg::flag("save", "SAVE")],
        )
        .optional(),
        Arg::flag("now", "NOW").optional().since("7.0.0"),
        Arg::flag("force", "FORCE").optional().since("7.0.0"),
        Arg::flag("abort", "ABORT").optional().since("7.0.0"),
    ])
    .reply(Schema::Ok)
    .finish()];

#[derive(Debug, Default, PartialEq, Eq)]
struct ShutdownOptions {
    no_save: bool,
    save: bool,
    now: bool,
    force: bool,
    abort: bool,
}

fn parse(args: Args<'_>) -> Result<ShutdownOptions, Error> {
    let mut options = ShutdownOptions::default();
    for word in args.from_index(1).iter() {
        let option = match word.to_ascii_lowercase().as_slice() {
            b"nosave" => &mut options.no_save,
            b"save" => &mut options.save,
            b"now" => &mut options.now,
            b"force" => &mut options.force,
            b"abort" => &mut options.abort,
            _ => return Err(Error::Syntax),
        };
        *option = true;
    }
    let ShutdownOptions {
        no_save,
        save,
        now,
        force,
        abort,
    } = options;
    if (save && no_save) || (abort && (save || no_save || now || force)) {
        return Err(Error::Syntax);
    }
    Ok(options)
}

fn shutdown(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = parse(args)?;
    if options.abort {
        if !cx.hub.abort_shutdown(&mut cx.hub.persistence.status()) {
            return Err(Error::err("No shutdown in progress."));
        }
        cx.reply.ok();
        return Ok(());
    }

    if cx.session.progress().is_none() {
        request(cx, &options)?;
    }

    match cx.hub.shutdown_signal.requested() {
        // The snapshot has failed, or another client has aborted the shutdown.
        None => return Err(Error::err("Errors trying to SHUTDOWN. Check logs.")),
        Some(ShutdownMode::Saving) => {
            cx.session.waiting_mut().progress = Some(Progress::Shutdown);
            return Err(Error::wait(Wait::Save));
        }
        // As in Redis, a closed connection signals success instead of a reply.
        Some(_) => cx.session.closing = Some(Closing::AfterReply),
    }
    Ok(())
}

fn request(cx: &Cx<'_>, options: &ShutdownOptions) -> Result<(), Error> {
    if options.save && !options.force && cx.worker.config().dir.is_empty() {
        return Err(NO_DIR);
    }
    {
        let mut status = cx.hub.persistence.status();
        status.is_forced |= options.force;
        status.ending = match options {
            ShutdownOptions { save: true, .. } => Ending::Save,
            ShutdownOptions { no_save: true, .. } => Ending::NoSave,
            _ => Ending::Configured,
        };
    }

    let mode = if options.now {
        ShutdownMode::Immediate
    } else {
        ShutdownMode::Graceful
    };
    let source = format!("SHUTDOWN from client {}", cx.session.client.peer);
    cx.hub.request_shutdown(mode, source);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{ShutdownOptions, parse};
    use larder_resp::args::OwnedArgs;
    use larder_resp::error::Error;

    #[test]
    fn options_that_contradict_each_other_are_refused() {
        let parsed = |words: &[&str]| parse(OwnedArgs::from_slices(words).as_args());
        assert_eq!(
            parsed(&["shutdown", "NoSave", "now"]),
            Ok(ShutdownOptions {
                no_save: true,
                now: true,
                ..ShutdownOptions::default()
            })
        );
        for wrong in [
            &["shutdown", "save", "nosave"][..],
            &["shutdown", "abort", "now"],
            &["shutdown", "x"],
        ] {
            assert_eq!(parsed(wrong), Err(Error::Syntax));
        }
    }
}
