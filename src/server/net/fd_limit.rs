//! Limit of file descriptors. Each client needs one. The soft limit is raised as far as
//! `maxclients` requires and the hard limit allows. If that is not enough, `maxclients` is lowered
//! at the start, and a later CONFIG SET is refused.

use std::sync::Arc;

use anyhow::{Context, bail};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use crate::limits::{DESCRIPTORS_PER_RUNTIME, DESCRIPTORS_RESERVED, GATEWAY_LINKS_MAX};
use larder_base::limits::HTTP_CONNECTIONS_MAX;
use larder_config::Config;
use larder_hub::Hub;

/// Ensures descriptors for `maxclients` clients, now and at each CONFIG SET. Fails with a single
/// line if none are left for clients.
pub(crate) fn ensure_limit(hub: &Arc<Hub>) -> anyhow::Result<()> {
    let workers = hub.stats.workers.len() as u64;
    // A cluster node has a replication thread for every two workers.
    let runtimes = workers
        + if hub.cluster.is_enabled() {
            workers.div_ceil(2)
        } else {
            0
        };
    let reserved = DESCRIPTORS_RESERVED + DESCRIPTORS_PER_RUNTIME * runtimes;
    let wanted = hub.config.load().maxclients;

    // Links and viewers of the page come on top of the clients, as far as the system allows.
    let links = if hub.cluster.is_enabled() {
        GATEWAY_LINKS_MAX as u64
    } else {
        0
    };
    let others = links + HTTP_CONNECTIONS_MAX as u64;
    let raise_for = move |clients: u64| raise_limit(clients.saturating_add(others), reserved);
    let possible = raise_for(wanted);

    if possible == 0 {
        bail!(
            "the limit of open files is too low for any client; raise it above {reserved} (ulimit -n)"
        );
    }
    if possible < wanted {
        warn!(
            "maxclients reduced from {wanted} to {possible} by the limit of open files; raise it with ulimit -n"
        );
        let lowered = possible.to_string();
        hub.config
            .set(&[(b"maxclients", lowered.as_bytes())])
            .with_context(|| format!("cannot lower maxclients to {lowered}"))?;
    }

    hub.config.on_change(Box::new(move |old: &Config, new: &Config| {
        let is_raised = new.maxclients > old.maxclients;
        let possible = if is_raised { raise_for(new.maxclients) } else { u64::MAX };
        if possible >= new.maxclients {
            return Ok(());
        }
        Err((
            "maxclients",
            format!(
                "The operating system is not able to handle the specified number of clients, try with {possible}"
            ),
        ))
    }));
    Ok(())
}

/// Raises the process's limit for `clients` more than `reserved`, as far as the system allows.
/// Returns the number of clients that fit.
fn raise_limit(clients: u64, reserved: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // `None` means no limit.
    let Some(current) = current else {
        return clients;
    };
    let wanted = clients
        .saturating_add(reserved)
        .min(maximum.unwrap_or(u64::MAX));
    let set = |limit| {
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: Some(limit),
                maximum,
            },
        )
        .is_ok()
    };
    let granted = highest_granted(current, wanted, set);
    granted.saturating_sub(reserved).min(clients)
}

/// Sets the highest limit up to `wanted` that `set` accepts, and returns it. It never lowers
/// `current`.
///
/// macOS reports no hard limit, but refuses a soft one above a value of its own. Its default is
/// only 256.
fn highest_granted(current: u64, wanted: u64, set: impl Fn(u64) -> bool) -> u64 {
    let mut granted = current;
    let mut highest_possible = wanted;
    let mut next = wanted;
    while granted < highest_possible {
        if set(next) {
            granted = next;
        } else {
            highest_possible = next - 1;
        }
        next = granted + (highest_possible - granted).div_ceil(2);
    }
    granted
}

#[cfg(test)]
mod tests {
    use super::highest_granted;

    #[test]
    fn a_refused_limit_is_lowered_until_the_system_accepts_it() {
        assert_eq!(
            highest_granted(256, 12_000, |limit| limit <= 10_240),
            10_240
        );
        assert_eq!(
            highest_granted(256, 12_000, |limit| limit == 12_000),
            12_000
        );
        assert_eq!(highest_granted(256, u64::MAX, |_| false), 256);
        assert_eq!(
            highest_granted(1024, 500, |_| panic!("the limit is high enough")),
            1024
        );
    }
}
