//! A primary that `larder import` follows: the permissions of its user, its pause, and its view of
//! the cluster.
//!
//! An import follows the primaries that it finds at the start. It would miss keys that move to
//! another one, so it fails if any primary sees a change of the slots' owners.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, anyhow, bail};
use redis_protocol::resp2::types::OwnedFrame;

use larder_hub::mailboxes::persistence::{ImportPhase, ImportProgress};
use larder_persistence::redis::replicaof::source::ReplicationLink;
use larder_redis_client::connection::{ServerConnection, number_in};
use larder_redis_client::endpoint::ServerTarget;
use larder_redis_client::topology::{Topology, hello_field};

/// Samples of the commands that show the lag and read the keys.
const READ_PROBES: [&[&str]; 5] = [
    &["INFO", "replication"],
    &["SELECT", "0"],
    &["SCAN", "0"],
    &["DUMP", "larder"],
    &["PTTL", "larder"],
];
/// Fields of a line of CLUSTER NODES before the slots.
const FIELDS_BEFORE_SLOTS: usize = 8;
const CHANGED: &str = "the source cluster has moved slots or failed over, so the target may lack keys; \
    flush the target and import again when the source is stable";

/// For each node with slots: its ID, its slots, and those that it is moving.
type SlotOwners = BTreeSet<String>;

/// One primary of the source.
pub(super) struct Source {
    pub server: ServerTarget,
    pub progress: ImportProgress,
    /// The `run_id` in its INFO; `None` if the user may not read that.
    pub run_id: Option<String>,
    /// Whether the user may run [`READ_PROBES`]. The usual user for replication may not.
    may_read: bool,
    /// Its view at the start; `None` outside a cluster.
    slot_owners: Option<SlotOwners>,
    is_paused: AtomicBool,
}

fn slot_owners(link: &mut ServerConnection) -> anyhow::Result<SlotOwners> {
    let nodes = link.call_text(&["CLUSTER", "NODES"])?;
    let owner = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let slots = fields
            .get(FIELDS_BEFORE_SLOTS..)
            .filter(|slots| !slots.is_empty())?;
        Some(format!("{} {}", fields[0], slots.join(" ")))
    };
    Ok(nodes.lines().filter_map(owner).collect())
}

impl Source {
    /// Finds the primaries.
    ///
    /// # Errors
    /// One line for the user, as for all methods.
    pub(crate) fn discover(seeds: &[ServerTarget]) -> anyhow::Result<Vec<Self>> {
        let topology = Topology::discover(seeds)?;
        let endpoints = |found: &Topology| -> BTreeSet<String> {
            found
                .primaries
                .iter()
                .map(|primary| primary.endpoint.to_string())
                .collect()
        };
        // A seed that does not answer may be a failed node of the cluster.
        let is_of_another_cluster = |seed| {
            Topology::discover(seed).is_ok_and(|own| endpoints(&own) != endpoints(&topology))
        };
        if seeds.len() > 1 && (!topology.is_cluster || seeds.chunks(1).any(is_of_another_cluster)) {
            bail!(
                "several sources must be nodes of one cluster; import different servers one after the other"
            );
        }
        let open = |server: &ServerTarget| Self::open(server.clone(), topology.is_cluster);
        let sources = topology
            .primaries
            .iter()
            .map(open)
            .collect::<anyhow::Result<_>>()?;
        // The primaries may have described a later state than the seed.
        if Topology::discover(seeds)? != topology {
            bail!(CHANGED);
        }
        Ok(sources)
    }

    fn open(server: ServerTarget, is_cluster: bool) -> anyhow::Result<Self> {
        let mut link = ServerConnection::open(&server)?;
        let slot_owners = is_cluster.then(|| slot_owners(&mut link)).transpose()?;
        if slot_owners
            .iter()
            .flatten()
            .any(|owner| owner.contains('['))
        {
            bail!(
                "{} is moving slots; import when the source is stable",
                server.endpoint
            );
        }
        let run_id = link
            .call_fields(&["INFO", "server"])
            .ok()
            .and_then(|mut info| info.remove("run_id"));
        let mut may_read = true;
        for words in READ_PROBES {
            link.send_command(words)?;
            may_read &=
                !matches!(link.reply()?, OwnedFrame::Error(text) if !text.starts_with("MOVED"));
        }
        Ok(Self {
            server,
            progress: ImportProgress::default(),
            run_id,
            may_read,
            slot_owners,
            is_paused: false.into(),
        })
    }

    /// An error if the owners of the slots have changed since the start. The outer one means that
    /// it cannot tell.
    pub(crate) fn check_slot_owners(&self) -> anyhow::Result<anyhow::Result<()>> {
        let Some(first) = &self.slot_owners else {
            return Ok(Ok(()));
        };
        let current = slot_owners(&mut ServerConnection::open(&self.server)?)?;
        Ok(if current == *first {
            Ok(())
        } else {
            Err(anyhow!(CHANGED))
        })
    }

    pub(crate) fn is_streaming(&self) -> bool {
        *self.progress.phase.lock() == ImportPhase::Streaming
    }

    /// The end of the source's replication stream.
    fn offset(&self) -> anyhow::Result<u64> {
        let fields = ServerConnection::open(&self.server)?.call_fields(&["INFO", "replication"])?;
        if fields
            .get("master_link_status")
            .is_some_and(|status| status != "up")
        {
            bail!(
                "{} has lost its own primary, so it may be outdated",
                self.server.endpoint
            );
        }
        number_in(&fields, "master_repl_offset").context("the source has no replication offset")
    }

    /// Bytes of changes that the target lacks; `None` if the source does not tell.
    pub(crate) fn lag_bytes(&self) -> Option<u64> {
        let offset = self.may_read.then(|| self.offset())?.ok()?;
        Some(offset.saturating_sub(self.progress.offset.load(Ordering::Acquire)))
    }

    /// Makes the import end with the changes so far. If the user may not read keys, it asks for a
    /// second snapshot, which tells both the offset and the keys. It then returns the link on which
    /// that arrives.
    pub(crate) fn end_stream(&self) -> anyhow::Result<Option<ReplicationLink<'_>>> {
        if self.may_read {
            let offset = self.offset()?;
            *self.progress.last_offset.lock() = Some(offset);
            return Ok(None);
        }
        let mut link = ReplicationLink::open(&self.server, None, &self.progress.is_cancelled)?;
        let (position, _) = link.synchronize(None)?;
        *self.progress.last_offset.lock() = Some(position.offset);
        Ok(Some(link))
    }

    /// Pauses the writes for at least this time from now. With 0, it only checks that the user may
    /// do so.
    pub(crate) fn pause(&self, seconds: u64) -> anyhow::Result<()> {
        self.is_paused.fetch_or(seconds > 0, Ordering::Relaxed);
        let mut link = ServerConnection::open(&self.server)?;
        if hello_field(&mut link, "role").is_some_and(|role| role == "replica") {
            bail!(
                "{} is a replica, whose pause stops no writes; name its primary, \
                 or use --pause 0 and stop the writers before the cut-over",
                self.server.endpoint
            );
        }
        link.call_status(&["CLIENT", "PAUSE", &(seconds * 1000).to_string(), "WRITE"]).map_err(|why| {
            anyhow!(
                "cannot pause the source: {why:#}; use --pause 0, and stop its writers before the cut-over"
            )
        })
    }

    /// Ends the pause, if the import has begun one.
    pub(crate) fn resume(&self) {
        if self.is_paused.load(Ordering::Relaxed)
            && let Ok(mut link) = ServerConnection::open(&self.server)
        {
            // The pause also ends without this.
            let _ = link.call_status(&["CLIENT", "UNPAUSE"]);
        }
    }
}
