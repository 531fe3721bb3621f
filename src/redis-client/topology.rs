//! The primaries of a cluster with their slots, by CLUSTER SLOTS. A single server counts as one
//! primary of all slots.
//!
//! CLUSTER SLOTS leaves out the database slots of a Larder cluster, so they take further commands.

use anyhow::{Context, anyhow, bail};
use redis_protocol::resp2::types::OwnedFrame;

use crate::connection::{ServerConnection, number_in, text_of};
use crate::endpoint::ServerTarget;
use larder_base::slot::{ALL_SLOTS_COUNT, SLOT_COUNT, Slot, SpreadDatabase};

/// The nodes that own slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    pub is_cluster: bool,
    /// Never empty.
    pub primaries: Vec<ServerTarget>,
    /// For each slot the index of its primary; 0 for a slot without an owner, which that node will
    /// refuse.
    pub owners: Vec<usize>,
    /// The slots of the databases that have been used, if they were asked for.
    pub used_databases: Vec<Slot>,
    /// The database with the hash slots. It is 0 unless the databases were asked for.
    pub spread: SpreadDatabase,
}

fn is_cluster_node(link: &mut ServerConnection) -> anyhow::Result<bool> {
    let refusal = match link.call_fields(&["INFO", "cluster"]) {
        Ok(fields) => return Ok(fields.get("cluster_enabled").is_some_and(|on| on == "1")),
        Err(refusal) => refusal,
    };
    hello_field(link, "mode")
        .map(|mode| mode == "cluster")
        .ok_or(refusal)
}

/// A field of the reply to HELLO, which every user may run; `None` if the server does not tell. A
/// user for replication may not run INFO.
pub fn hello_field(link: &mut ServerConnection, name: &str) -> Option<String> {
    field_of(&link.call(&["HELLO", "2"]).ok()?, name)
}

/// The text of a field in a map of RESP2.
fn field_of(map: &OwnedFrame, name: &str) -> Option<String> {
    let OwnedFrame::Array(fields) = map else {
        return None;
    };
    let (pairs, _) = fields.as_chunks();
    let [_, value] = pairs
        .iter()
        .find(|[key, _]| text_of(key).is_some_and(|own| own == name))?;
    text_of(value)
}

/// The host and the client port of a node, by the reply to CLUSTER NODES.
fn address_of<'a>(nodes: &'a str, id: &str) -> Option<(&'a str, u16)> {
    let line = nodes
        .lines()
        .find_map(|line| line.strip_prefix(id)?.strip_prefix(' '))?;
    let (host, port) = line.split_once('@')?.0.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

impl Topology {
    /// Asks the first of the `seeds` that answers.
    ///
    /// # Errors
    /// That of the last seed.
    pub fn discover(seeds: &[ServerTarget]) -> anyhow::Result<Self> {
        Self::ask_in_turn(seeds, false)
    }

    /// As [`Self::discover`], and also finds the owners of the databases. A cluster must be one of
    /// Larder.
    ///
    /// # Errors
    /// That of the last seed.
    pub fn discover_with_databases(seeds: &[ServerTarget]) -> anyhow::Result<Self> {
        Self::ask_in_turn(seeds, true)
    }

    fn ask_in_turn(seeds: &[ServerTarget], wants_databases: bool) -> anyhow::Result<Self> {
        let mut found = Err(anyhow!("no server is named"));
        for seed in seeds {
            found = Self::ask(seed, wants_databases);
            if found.is_ok() {
                break;
            }
        }
        found
    }

    fn ask(seed: &ServerTarget, wants_databases: bool) -> anyhow::Result<Self> {
        let mut link = ServerConnection::open(seed)?;
        let is_cluster = is_cluster_node(&mut link)?;
        let owners = vec![0; ALL_SLOTS_COUNT];
        let mut topology = Self {
            is_cluster,
            primaries: Vec::new(),
            owners,
            used_databases: Vec::new(),
            spread: SpreadDatabase::default(),
        };
        if !is_cluster {
            topology.primaries.push(seed.clone());
            return Ok(topology);
        }
        if let OwnedFrame::Array(ranges) = link.call(&["CLUSTER", "SLOTS"])? {
            for range in &ranges {
                topology
                    .add_range(seed, range)
                    .context("invalid reply to CLUSTER SLOTS")?;
            }
        }
        if topology.primaries.is_empty() {
            bail!("{} knows no owner of any slot", seed.endpoint);
        }
        if wants_databases
            && let OwnedFrame::Array(databases) = link.call(&["CLUSTER", "DATABASES"])?
        {
            let info = link.call_fields(&["CLUSTER", "INFO"])?;
            topology.spread = number_in(&info, "cluster_spread_database")
                .and_then(SpreadDatabase::new)
                .context("invalid reply to CLUSTER INFO")?;
            let nodes = link.call_text(&["CLUSTER", "NODES"])?;
            for database in &databases {
                topology
                    .add_database(seed, database, &nodes)
                    .context("invalid reply to CLUSTER DATABASES")?;
            }
        }
        Ok(topology)
    }

    fn add_range(&mut self, seed: &ServerTarget, range: &OwnedFrame) -> Option<()> {
        use OwnedFrame::{Array, Integer};
        let Array(range) = range else { return None };
        let [Integer(start), Integer(end), Array(primary), ..] = &range[..] else {
            return None;
        };
        let [host, Integer(port), ..] = &primary[..] else {
            return None;
        };
        let primary = seed.at(
            &text_of(host).unwrap_or_default(),
            u16::try_from(*port).ok()?,
        );
        let slots = usize::try_from(*start).ok()?..=usize::try_from(*end).ok()?;
        let index = self.add_primary(primary);
        self.owners[..SLOT_COUNT].get_mut(slots)?.fill(index);
        Some(())
    }

    fn add_database(
        &mut self,
        seed: &ServerTarget,
        database: &OwnedFrame,
        nodes: &str,
    ) -> Option<()> {
        let slot = self
            .spread
            .slot_of_database(field_of(database, "database")?.parse().ok()?)?;
        self.used_databases.push(slot);
        // A database has no owner while it waits for a failed node.
        if let Some((host, port)) = address_of(nodes, &field_of(database, "node")?) {
            self.owners[usize::from(slot.number())] = self.add_primary(seed.at(host, port));
        }
        Some(())
    }

    /// Returns the index of the primary, which may be known already.
    fn add_primary(&mut self, primary: ServerTarget) -> usize {
        self.primaries
            .iter()
            .position(|known| *known == primary)
            .unwrap_or_else(|| {
                self.primaries.push(primary);
                self.primaries.len() - 1
            })
    }
}
