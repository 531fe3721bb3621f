//! REPLICAOF: an import into this server. Clients get LOADING while it receives a snapshot, and
//! MASTERDOWN while the primary refuses it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::bail;
use redis_protocol::resp2::types::OwnedFrame;

use crate::redis::replicaof::copier::Copier;
use crate::redis::replicaof::stages::{FollowOptions, follow};
use crate::redis::replicaof::target::{ImportTarget, Request};
use larder_base::slot::Slot;
use larder_command::import_client::ImportClient;
use larder_config::tls::TlsFiles;
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::{ImportPhase, PrimaryLink, Restriction};
use larder_redis_client::connection::decode_reply;
use larder_redis_client::endpoint::{Endpoint, ServerTarget};
use larder_resp::args::OwnedArgs;

/// Limit for each step with the primary. A shutdown waits for the current one.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

struct LocalTarget<'a> {
    hub: &'a Hub,
    link: &'a PrimaryLink,
    client: ImportClient,
    is_loading: bool,
}

/// Replicates a primary until its link is cancelled, or the import fails.
pub(crate) fn replicate(hub: &Arc<Hub>, link: &PrimaryLink) {
    // CONFIG SET may correct the credentials and certificates between two attempts.
    let source = || {
        let config = hub.config.load();
        let endpoint = match config.tls_replication {
            true => Endpoint::Tls(
                link.host.clone(),
                link.port,
                Some(TlsFiles::read(&config)?.into()),
            ),
            false => Endpoint::Tcp(link.host.clone(), link.port),
        };

        let user = config.masteruser.clone();
        let password =
            Some(config.masterauth.expose().to_owned()).filter(|password| !password.is_empty());
        Ok(ServerTarget {
            endpoint,
            user,
            password,
            timeout: STEP_TIMEOUT,
        })
    };

    let endpoint = format!("{}:{}", link.host, link.port);
    let report = |line: &str| tracing::info!("replication of {endpoint}: {line}");
    let options = FollowOptions {
        source: &source,
        port: Some(hub.config.load().port),
        attempts: u64::MAX,
        report: &report,
        warn: &|line| tracing::warn!("replication of {endpoint}: {line}"),
    };

    let client = ImportClient::new(Arc::clone(hub));
    client.set_import_source();
    let target = LocalTarget {
        hub,
        link,
        client,
        is_loading: false,
    };
    let mut copier = Copier::new(target, None, true);

    match follow(&options, &mut copier, &link.progress, &hub.clock) {
        Err(reason) if !link.progress.is_cancelled.load(Ordering::Acquire) => {
            tracing::error!("replication of {endpoint} has stopped: {reason:#}");
            *link.progress.phase.lock() = ImportPhase::Failed(format!("{reason:#}"));
        }
        _ => report("ended"),
    }

    if copier.skipped().total() > 0 {
        tracing::warn!(
            "replication of {endpoint} has skipped keys: {}",
            copier.skipped()
        );
    }
}

impl ImportTarget for LocalTarget<'_> {
    fn is_cluster(&self) -> bool {
        false
    }

    fn is_replica(&self) -> bool {
        true
    }

    fn keeps_expired(&self, _: Slot) -> bool {
        true
    }

    fn databases(&self) -> u64 {
        self.hub.config.load().databases
    }

    fn run(&mut self, requests: &[Request]) -> anyhow::Result<Vec<OwnedFrame>> {
        let mut replies = Vec::new();
        for request in requests {
            // After REPLICAOF NO ONE, clients write the same keys.
            if self.link.progress.is_cancelled.load(Ordering::Acquire) {
                bail!("the replication was cancelled");
            }
            let mut last = Vec::new();
            for command in &request.commands {
                last = self.client.run(request.db as usize, command.as_args());
            }
            replies.push(decode_reply(&last).unwrap_or(OwnedFrame::Null));
        }
        Ok(replies)
    }

    fn evicted_keys(&mut self) -> u64 {
        self.hub.keyspace.removals().evicted
    }

    fn begin_snapshot(&mut self, _: bool) -> anyhow::Result<()> {
        let flush = [&["FLUSHALL", "ASYNC"], &["FUNCTION", "FLUSH"]]
            .map(|words| OwnedArgs::from_slices(words));
        self.hub
            .persistence
            .begin_load(0, self.hub.clock.unix_time());
        self.is_loading = true;
        self.run(&[Request {
            db: 0,
            slot: None,
            commands: flush.into(),
            is_repeatable: true,
        }])
        .map(drop)
    }

    fn end_snapshot(&mut self) {
        if std::mem::take(&mut self.is_loading) {
            self.hub.persistence.set(Restriction::Loading, false);
        }
    }

    fn set_refused(&mut self, is_refused: bool) {
        let persistence = &self.hub.persistence;
        let was_refused = persistence.has(Restriction::Refused);
        persistence.set(Restriction::Refused, is_refused);
        if !was_refused && let Some(why) = persistence.refusal() {
            tracing::warn!("this replica answers MASTERDOWN, because {why}");
        }
    }
}

impl Drop for LocalTarget<'_> {
    /// At a shutdown the keys stay marked as incomplete, so that they replace no snapshot.
    fn drop(&mut self) {
        self.set_refused(false);
        if !self.hub.shutdown_signal.is_closing() {
            self.end_snapshot();
        }
    }
}
