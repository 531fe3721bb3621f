//! Subcommands that change the cluster. DRAIN, UNDRAIN, RECOVER and SET-REPLICAS pass a request to
//! the node's tasks, and reply when the cluster has agreed on it or it has failed. Subcommands that
//! assign slots by hand return an error.

use super::specs::UNSUPPORTED;
use super::state::unknown_node;
use super::{is_leased, my_id, require_cluster};
use crate::admin::introspect;
use crate::core::context::Cx;
use crate::core::wait::Progress;
use crate::core::wait::Proposal;
use larder_base::limits::REPLICAS_MAX;
use larder_base::num::parse_i64;
use larder_base::wait::Wait;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::node_removal::Step;
use larder_hub::cluster::{AdminError, AdminOutcome, AdminRequest};
use larder_resp::args::Args;
use larder_resp::error::Error;

pub(super) fn drain(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    submit(cx, |cx| {
        let is_forced = args.len() > 2 && args[args.len() - 1].eq_ignore_ascii_case(b"force");
        let names = args.len() - 2 - usize::from(is_forced);
        if names > 1 {
            return Err(Error::wrong_arity("cluster|drain"));
        }
        let node = other_node(cx, args.get(2).filter(|_| names == 1))?;
        let view = cx.hub.cluster.router.view();
        let id = node.unwrap_or_else(|| my_id(cx.hub, &view));
        // Without a successor the request fails, and FORCE would not help.
        if !is_forced
            && view.table.has_successor_for(id)
            && let Some(obstacle) = cx.hub.forecast(Step::Drain(id))
        {
            let reason = obstacle.reason;
            return Err(Error::err(format_args!(
                "no drain: {reason}, or use CLUSTER DRAIN {id} FORCE"
            )));
        }
        Ok(AdminRequest::Drain(node))
    })
}

pub(super) fn undrain(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    submit(cx, |cx| {
        if args.len() > 3 {
            return Err(Error::wrong_arity("cluster|undrain"));
        }
        let node = other_node(cx, args.get(2))?;
        if node.is_none() && cx.hub.shutdown_signal.requested().is_some() {
            return Err(Error::err(
                "the server is shutting down; use SHUTDOWN ABORT",
            ));
        }
        Ok(AdminRequest::Undrain(node))
    })
}

/// Returns the member that an optional argument names, or `None` for this node.
fn other_node(cx: &Cx<'_>, text: Option<&[u8]>) -> Result<Option<NodeId>, Error> {
    let Some(text) = text else { return Ok(None) };
    let view = cx.hub.cluster.router.view();
    let me = my_id(cx.hub, &view);
    let id = NodeId::parse(text).filter(|id| *id == me || view.table.member(*id).is_some());
    let id = id.ok_or_else(|| unknown_node(text))?;
    Ok((id != me).then_some(id))
}

pub(super) fn recover(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    submit(cx, |cx| {
        if args.len() > 3
            || args
                .get(2)
                .is_some_and(|word| !word.eq_ignore_ascii_case(b"force"))
        {
            return Err(Error::Syntax);
        }
        // A valid lease proves that a leader granted it moments ago.
        if is_leased(cx) {
            return Err(Error::err(AdminError::HasLeader));
        }
        if args.len() == 3 {
            return Ok(AdminRequest::Recover);
        }
        // No forecast can tell whether the other nodes are dead, so a recovery always needs FORCE.
        let loss = cx
            .hub
            .forecast(Step::Recover)
            .map(|obstacle| obstacle.reason);
        Err(Error::err(format_args!(
            "a recovery drops the nodes that this one cannot reach: {}. If those nodes still run elsewhere, there will \
             be two clusters; start them again if you can, or use CLUSTER RECOVER FORCE",
            loss.as_deref()
                .unwrap_or("each slot has a copy on a node that stays")
        )))
    })
}

pub(super) fn set_replicas(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    submit(cx, |_| {
        let replicas = parse_i64(&args[2]).and_then(|replicas| u8::try_from(replicas).ok());
        match replicas.filter(|replicas| usize::from(*replicas) <= REPLICAS_MAX) {
            Some(replicas) => Ok(AdminRequest::SetReplicas(replicas)),
            None => Err(Error::err(format_args!(
                "the number of replicas must be an integer from 0 to {REPLICAS_MAX}"
            ))),
        }
    })
}

/// Passes the request that `plan` returns to the node's tasks. The command is repeated until it has
/// the outcome, but `plan` runs only once, because the request changes what it checks.
pub(super) fn submit(
    cx: &mut Cx<'_>,
    plan: impl FnOnce(&Cx<'_>) -> Result<AdminRequest, Error>,
) -> Result<(), Error> {
    require_cluster(cx)?;
    if cx.data.keeps_locks {
        return Err(Error::err("a cluster cannot change inside a transaction"));
    }
    let mut proposal = match cx.session.take_progress() {
        Some(Progress::Proposal(proposal)) => proposal,
        _ => {
            let outcome = AdminOutcome(cx.hub.cluster.request(plan(cx)?).map_err(Error::err)?);
            Box::new(Proposal {
                outcome,
                entries: 0,
                command: cx.command.id,
            })
        }
    };
    match proposal.outcome.poll() {
        Some(outcome) => {
            outcome.map_err(Error::err)?;
            cx.reply.ok();
        }
        None => {
            cx.session.waiting_mut().progress = Some(Progress::Proposal(proposal));
            return Err(Error::wait(Wait::Proposal));
        }
    }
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
    let reason = cx
        .command
        .spec
        .summary
        .trim_start_matches(UNSUPPORTED)
        .trim_end_matches('.');
    Err(Error::err(format_args!(
        "{command} is not supported: {reason}"
    )))
}

#[cfg(test)]
mod tests {
    use crate::cluster::specs::{SUBCOMMANDS, UNSUPPORTED};
    use crate::core::spec::Spec;
    use larder_resp::reply_schema::Schema;

    #[test]
    fn every_unsupported_subcommand_gives_a_reason() {
        let is_unsupported = |spec: &&Spec| spec.reply == Some(Schema::Nothing);
        let summaries: Vec<&str> = SUBCOMMANDS
            .iter()
            .filter(is_unsupported)
            .map(|spec| spec.summary)
            .collect();
        assert!(!summaries.is_empty());
        for summary in summaries {
            let reason = summary.strip_prefix(UNSUPPORTED).unwrap_or_default();
            assert!(
                reason.starts_with("the cluster ") && reason.ends_with('.'),
                "{summary}"
            );
        }
    }
}
