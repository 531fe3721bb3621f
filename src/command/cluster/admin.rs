//! Subcommands that change the cluster. DRAIN, UNDRAIN, RECOVER and SET-REPLICAS pass a request to the node's
//! tasks and reply once it is accepted. CLUSTER INFO and the log show the outcome. Subcommands that assign slots by
//! hand return an error.

use super::specs::UNSUPPORTED;
use super::state::unknown_node;
use super::{is_leased, my_id, require_cluster};
use crate::base::limits::REPLICAS_MAX;
use crate::base::num::parse_i64;
use crate::cluster::id::NodeId;
use crate::command::admin::introspect;
use crate::command::core::context::Cx;
use crate::hub::cluster::{AdminError, AdminRequest};
use crate::resp::args::Args;
use crate::resp::error::Error;

/// Reply to CLUSTER RECOVER without FORCE.
const UNCONFIRMED: &str = "CLUSTER RECOVER discards the data of the lost voters; \
    if most voters are lost for good, use CLUSTER RECOVER FORCE";

pub(super) fn drain(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let node = other_node(cx, args, "cluster|drain")?;
    submit(cx, AdminRequest::Drain(node))
}

pub(super) fn undrain(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let node = other_node(cx, args, "cluster|undrain")?;
    if node.is_none() && cx.hub.shutdown_signal.requested().is_some() {
        return Err(Error::err("the server is shutting down; use SHUTDOWN ABORT"));
    }
    submit(cx, AdminRequest::Undrain(node))
}

/// Returns the member that the optional argument names, or `None` for this node.
fn other_node(cx: &Cx<'_>, args: Args<'_>, command: &'static str) -> Result<Option<NodeId>, Error> {
    require_cluster(cx)?;
    let Some(text) = args.get(2) else { return Ok(None) };
    if args.len() > 3 {
        return Err(Error::wrong_arity(command));
    }
    let view = cx.hub.cluster.router.view();
    let me = my_id(cx.hub, &view);
    let id = NodeId::parse(text).filter(|id| *id == me || view.table.member(*id).is_some());
    let id = id.ok_or_else(|| unknown_node(text))?;
    Ok((id != me).then_some(id))
}

pub(super) fn recover(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    match args.get(2) {
        None => return Err(Error::err(UNCONFIRMED)),
        Some(word) if args.len() == 3 && word.eq_ignore_ascii_case(b"force") => {}
        Some(_) => return Err(Error::Syntax),
    }
    // A valid lease proves that a leader granted it moments ago.
    if is_leased(cx) {
        return Err(Error::err(AdminError::HasLeader));
    }
    submit(cx, AdminRequest::Recover)
}

pub(super) fn set_replicas(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    let replicas = parse_i64(&args[2]).and_then(|replicas| u8::try_from(replicas).ok());
    match replicas.filter(|replicas| usize::from(*replicas) <= REPLICAS_MAX) {
        Some(replicas) => submit(cx, AdminRequest::SetReplicas(replicas)),
        None => Err(Error::err(format_args!(
            "the number of replicas must be an integer from 0 to {REPLICAS_MAX}"
        ))),
    }
}

/// Passes a request to the node's tasks. A command cannot wait, so it reports an error only if one is
/// available at once.
pub(super) fn submit(cx: &mut Cx<'_>, request: AdminRequest) -> Result<(), Error> {
    let mut outcome = cx.hub.cluster.request(request).map_err(Error::err)?;
    if let Ok(Err(error)) = outcome.try_recv() {
        return Err(Error::err(error));
    }
    cx.reply.ok();
    Ok(())
}

pub(super) fn help(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    introspect::help(cx, args)
}

/// Replies with the reason that the subcommand's summary gives after [`UNSUPPORTED`].
pub(super) fn unsupported(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    let command = cx.command.full_name.replace('|', " ").to_ascii_uppercase();
    let reason = cx.command.spec.summary.trim_start_matches(UNSUPPORTED).trim_end_matches('.');
    Err(Error::err(format_args!("{command} is not supported: {reason}")))
}

#[cfg(test)]
mod tests {
    use crate::command::cluster::specs::{SUBCOMMANDS, UNSUPPORTED};
    use crate::command::core::spec::Spec;
    use crate::resp::shape::Shape;

    #[test]
    fn every_unsupported_subcommand_gives_a_reason() {
        let is_unsupported = |spec: &&Spec| spec.reply == Some(Shape::Nothing);
        let summaries: Vec<&str> =
            SUBCOMMANDS.iter().filter(is_unsupported).map(|spec| spec.summary).collect();
        assert!(!summaries.is_empty());
        for summary in summaries {
            let reason = summary.strip_prefix(UNSUPPORTED).unwrap_or_default();
            assert!(reason.starts_with("the cluster ") && reason.ends_with('.'), "{summary}");
        }
    }
}
