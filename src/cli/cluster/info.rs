//! The state of one node and of its slot table, from CLUSTER INFO.

use larder_redis_client::connection::{Fields, ServerConnection, number_in};

/// The fields of CLUSTER INFO. One that the node's release lacks is empty.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterInfo(pub Fields);

impl ClusterInfo {
    /// Asks a node at its client port.
    pub(crate) fn query(connection: &mut ServerConnection) -> anyhow::Result<Self> {
        let mut fields = connection.call_fields(&["CLUSTER", "INFO"])?;
        // Only INFO has the colons in a reason, since clients split CLUSTER INFO at each colon.
        fields.extend(connection.call_fields(&["INFO", "cluster"])?);
        Ok(Self(fields))
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        number_in(&self.0, name)
    }

    /// The ids of the voters.
    pub(crate) fn voters(&self) -> Vec<&str> {
        self.text("cluster_voters")
            .split(',')
            .filter(|id| !id.is_empty())
            .collect()
    }

    /// The state of the node with its reason. It completes "the node is".
    pub(crate) fn node_state(&self) -> String {
        let state = match self.text("cluster_node_state") {
            "discovering" => "looking for its cluster",
            "lease_expired" => "without a quorum",
            "left" => "no longer a member",
            state => state,
        };
        match (state, self.text("cluster_node_state_reason")) {
            (state, "") => state.to_owned(),
            // A node has no state in the cluster before it has loaded its snapshot.
            ("standalone", progress) => progress.to_owned(),
            (state, reason) => format!("{state}: {reason}"),
        }
    }
}
