//! Agreed settings: they are changed at one node of a cluster and hold at all. The slot table
//! carries them, so a node has them before it gets a lease; [`new_settings`](super::new_settings)
//! installs them.
//!
//! A command derives its change from the settings of this node, proposes it, and is retried until
//! the outcome is known. It first waits for an earlier change of the same kind at this node. If a
//! change at another node came first, the command derives its own again. It replies when all
//! reachable nodes have the result.
//!
//! Each kind has a budget of its own, so the libraries of an application cannot keep an operator
//! from changing users. The compare-and-set on the kind makes the check at this node exact.

use std::fmt::Display;
use std::sync::Arc;

use crate::core::context::Cx;
use crate::core::wait::Progress;
use crate::core::wait::Proposal;
use larder_base::wait::Wait;
use larder_cluster_rules::slot_table::ChangeError;
use larder_cluster_rules::slot_table::settings::{SETTINGS_MAX_BYTES, SettingChanges};
use larder_config::param;
use larder_hub::cluster::AdminError;
use larder_resp::error::Error;

/// The kind of the ACL users: rules by the name of the user, with hashes in place of passwords.
pub(crate) const USERS: &str = "users";
/// The kind of the function libraries: source code and functions, by the name of the library.
pub(crate) const LIBRARIES: &str = "libraries";
/// The kind of the parameters that decide guarantees: values as CONFIG GET shows them, by name.
pub(crate) const PARAMETERS: &str = "parameters";
/// The kind of the rules of PREFIX SET: their options, by prefix and database.
pub(crate) const RULES: &str = "rules";

/// The parameters that must stay the same for a key whose slot moves, or that place its replicas.
/// In a cluster, CONFIG SET changes them at all nodes.
pub(crate) const PARAMETER_NAMES: [&str; 7] = [
    "cluster-announce-replicas",
    "cluster-write-acks",
    "compression",
    "maxmemory-policy",
    "min-replicas-max-lag",
    "min-replicas-to-write",
    "notify-keyspace-events",
];

/// Budgets for the names and values of each kind.
const USERS_BYTES: usize = 120 * 1024;
const LIBRARIES_BYTES: usize = 384 * 1024;
const RULES_BYTES: usize = 64 * 1024;
const PARAMETERS_BYTES: usize = 8 * 1024;
/// Room beyond the budget of the users, for the changes of a higher [`Urgency`].
const REVOCATIONS_BYTES: usize = 48 * 1024;
const LOCK_OUTS_BYTES: usize = 16 * 1024;

const _: () = assert!(
    USERS_BYTES
        + REVOCATIONS_BYTES
        + LOCK_OUTS_BYTES
        + LIBRARIES_BYTES
        + RULES_BYTES
        + PARAMETERS_BYTES
        <= SETTINGS_MAX_BYTES
);

/// The effect of a change. Each step has room that those before it cannot fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// It may allow more than before.
    Grant,
    /// It takes permissions from a user, or replaces a password.
    Revocation,
    /// It disables or deletes a user.
    LockOut,
}

/// A change that a command has derived.
pub(crate) struct Plan {
    pub entries: Entries,
    pub urgency: Urgency,
}

fn budget_bytes(kind: &str, urgency: Urgency) -> usize {
    match (kind, urgency) {
        (USERS, Urgency::Grant) => USERS_BYTES,
        (USERS, Urgency::Revocation) => USERS_BYTES + REVOCATIONS_BYTES,
        (USERS, Urgency::LockOut) => USERS_BYTES + REVOCATIONS_BYTES + LOCK_OUTS_BYTES,
        (LIBRARIES, _) => LIBRARIES_BYTES,
        (RULES, _) => RULES_BYTES,
        _ => PARAMETERS_BYTES,
    }
}

/// New values by name; `None` removes one.
pub(crate) type Entries = Vec<(String, Option<Arc<[u8]>>)>;

/// Whether a name or alias is that of an agreed parameter.
pub(crate) fn is_parameter(name: &[u8]) -> bool {
    let param = param::find(&String::from_utf8_lossy(name));
    param.is_some_and(|param| PARAMETER_NAMES.contains(&param.name))
}

/// Changes settings of one kind to the entries that `plan` derives from the state of this node.
/// Returns the number of these entries.
///
/// # Errors
/// Those of `plan`; the command is part of a transaction; the settings would be too large; no
/// leader responds; the command must wait for the decision.
pub(crate) fn change(
    cx: &mut Cx<'_>,
    kind: &str,
    plan: impl FnOnce(&mut Cx<'_>) -> Result<Entries, Error>,
) -> Result<usize, Error> {
    carry_out(cx, kind, |cx| {
        Ok(Plan {
            entries: plan(cx)?,
            urgency: Urgency::Grant,
        })
    })
}

/// As [`change`], with an urgency. An urgent change of users fits also if they have filled their
/// budget.
///
/// # Errors
/// As [`change`].
pub(crate) fn carry_out(
    cx: &mut Cx<'_>,
    kind: &str,
    plan: impl FnOnce(&mut Cx<'_>) -> Result<Plan, Error>,
) -> Result<usize, Error> {
    if cx.data.keeps_locks {
        return Err(Error::err(format_args!(
            "{kind} of a cluster cannot change inside a transaction"
        )));
    }

    if let Some(Progress::Proposal(proposal)) = &mut cx.session.waiting_mut().progress {
        match proposal.outcome.poll() {
            Some(Ok(())) => return Ok(proposal.entries),
            // Another change came first, so the next plan starts from its result.
            Some(Err(AdminError::Rejected(ChangeError::Outdated))) => {
                cx.session.waiting_mut().progress = None
            }
            Some(Err(error)) => return Err(refusal(kind, error)),
            None => {}
        }
    } else if cx.session.has_forwarded() {
        // The requests that a gateway has forwarded before this one must run with the old settings.
        return Err(Error::wait(Wait::Forwarded));
    } else if let Some(proposal) = propose(cx, kind, plan)? {
        cx.session.waiting_mut().progress = Some(Progress::Proposal(Box::new(proposal)));
    }
    Err(Error::wait(Wait::Proposal))
}

/// Returns `None` if the command must wait for an earlier change of its kind.
fn propose(
    cx: &mut Cx<'_>,
    kind: &str,
    plan: impl FnOnce(&mut Cx<'_>) -> Result<Plan, Error>,
) -> Result<Option<Proposal>, Error> {
    let is_submitting = cx.hub.cluster.is_submitting(kind);
    // All waiting commands fail together. Otherwise the last one would wait for the timeouts of all
    // others.
    let submissions_without_leader = cx.hub.cluster.submissions_without_leader();
    let progress = cx
        .session
        .waiting_mut()
        .progress
        .get_or_insert(Progress::BehindProposal {
            submissions_without_leader,
        });
    if matches!(progress, Progress::BehindProposal { submissions_without_leader: before } if *before != submissions_without_leader)
    {
        return Err(refusal(kind, AdminError::NoLeader));
    }
    if is_submitting {
        return Ok(None);
    }

    // Settings are installed before their table, so the plan sees those of this table or of a later
    // one.
    let view = cx.hub.cluster.router.view();
    if !view.table.cluster.is_bootstrapped() {
        return Err(Error::Fixed(
            "CLUSTERDOWN This node has not joined a cluster yet",
        ));
    }

    let present = view.table.settings_of(kind);
    let Plan {
        mut entries,
        urgency,
    } = plan(cx)?;
    let budget_bytes = budget_bytes(kind, urgency);
    let planned = entries.len();
    // Without entries, the leader still checks that the plan has seen the latest settings.
    entries.retain(|(name, value)| present.entries.get(name) != value.as_ref());
    let changes = SettingChanges {
        kind: kind.to_owned(),
        entries,
        known: present.version,
    };

    // A change that frees bytes always fits.
    if view.table.changed_settings(&changes).bytes() > budget_bytes.max(present.bytes()) {
        return Err(refusal(
            kind,
            format_args!(
                "they must not exceed {} KiB; remove some first",
                budget_bytes / 1024
            ),
        ));
    }

    let Some(outcome) = cx
        .hub
        .cluster
        .begin_submission(changes)
        .map_err(Error::err)?
    else {
        // A command at another worker was quicker.
        return Ok(None);
    };
    Ok(Some(Proposal {
        outcome,
        entries: planned,
        command: cx.command.id,
    }))
}

fn refusal(kind: &str, why: impl Display) -> Error {
    Error::err(format_args!(
        "cannot change the {kind} of the cluster: {why}"
    ))
}
