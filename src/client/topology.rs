//! The primaries of a cluster with their slots, by CLUSTER SLOTS. A single server counts as one primary of all slots.

use anyhow::{Context, anyhow};
use redis_protocol::resp2::types::OwnedFrame;

use crate::base::slot::SLOT_COUNT;
use crate::client::connection::{ServerConnection, text_of};
use crate::client::endpoint::ServerTarget;

/// The nodes that own slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    pub is_cluster: bool,
    /// Never empty.
    pub primaries: Vec<ServerTarget>,
    /// For each slot the index of its primary; 0 for a slot without an owner, which that node will refuse.
    pub owners: Vec<usize>,
}

fn is_cluster_node(link: &mut ServerConnection) -> anyhow::Result<bool> {
    let refusal = match link.call_fields(&["INFO", "cluster"]) {
        Ok(fields) => return Ok(fields.get("cluster_enabled").is_some_and(|on| on == "1")),
        Err(refusal) => refusal,
    };
    hello_field(link, "mode").map(|mode| mode == "cluster").ok_or(refusal)
}

/// A field of the reply to HELLO, which every user may run; `None` if the server does not tell. A user for replication
/// may not run INFO.
pub fn hello_field(link: &mut ServerConnection, name: &str) -> Option<String> {
    let OwnedFrame::Array(fields) = link.call(&["HELLO", "2"]).ok()? else { return None };
    text_of(&fields.chunks_exact(2).find(|pair| text_of(&pair[0]).is_some_and(|own| own == name))?[1])
}

impl Topology {
    /// Asks the first of the `seeds` that answers.
    ///
    /// # Errors
    /// That of the last seed.
    pub fn discover(seeds: &[ServerTarget]) -> anyhow::Result<Self> {
        let mut found = Err(anyhow!("no server is named"));
        for seed in seeds {
            found = found.or_else(|_| Self::ask(seed));
        }
        found
    }

    fn ask(seed: &ServerTarget) -> anyhow::Result<Self> {
        let mut link = ServerConnection::open(seed)?;
        let is_cluster = is_cluster_node(&mut link)?;
        let mut topology = Self { is_cluster, primaries: Vec::new(), owners: vec![0; SLOT_COUNT] };
        if !is_cluster {
            topology.primaries.push(seed.clone());
            return Ok(topology);
        }
        if let OwnedFrame::Array(ranges) = link.call(&["CLUSTER", "SLOTS"])? {
            for range in &ranges {
                topology.add_range(seed, range).context("invalid reply to CLUSTER SLOTS")?;
            }
        }
        if topology.primaries.is_empty() {
            Err(anyhow!("{} knows no owner of any slot", seed.endpoint))
        } else {
            Ok(topology)
        }
    }

    fn add_range(&mut self, seed: &ServerTarget, range: &OwnedFrame) -> Option<()> {
        use OwnedFrame::{Array, Integer};
        let Array(range) = range else { return None };
        let [Integer(start), Integer(end), Array(primary), ..] = &range[..] else { return None };
        let [host, Integer(port), ..] = &primary[..] else { return None };
        let primary = seed.at(&text_of(host).unwrap_or_default(), u16::try_from(*port).ok()?);
        let index = self.primaries.iter().position(|known| *known == primary).unwrap_or(self.primaries.len());
        self.owners.get_mut(usize::try_from(*start).ok()?..=usize::try_from(*end).ok()?)?.fill(index);
        if index == self.primaries.len() {
            self.primaries.push(primary);
        }
        Some(())
    }
}
