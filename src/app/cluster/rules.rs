//! Keeps the cluster's prefix rules in `dir`. A restarted node loads its snapshot before it has a
//! slot table, and must know by then which keys it may evict.

use std::sync::Arc;

use tokio::task::spawn_blocking;
use tracing::warn;

use larder_cache_policy::prefix_rules::definition::RuleDefinitions;
use larder_cluster_node::node::Node;
use larder_command::cache::rule_sources;

/// Saves the rules whenever they change, as long as the node runs. After a failure, the next slot
/// table causes another attempt.
pub(crate) async fn save_changes(node: Arc<Node>) {
    let hub = node.hub();
    let Some(path) = rule_sources::path(&hub.config.load()) else {
        return;
    };
    let mut tables = node.ownership().subscribe();
    // A cluster that has never had rules needs no file.
    let mut saved = (!path.exists()).then(RuleDefinitions::new);
    loop {
        let changed = hub.rules.of_commands(|present| {
            (saved.as_ref() != Some(&present.rules)).then(|| present.rules.clone())
        });
        if let Some(rules) = changed {
            let target = path.clone();
            match spawn_blocking(move || rule_sources::save(&target, &rules).map(|()| rules)).await
            {
                Ok(Ok(rules)) => saved = Some(rules),
                Ok(Err(error)) => warn!("cannot save {}: {error}", path.display()),
                // The runtime ends, or a panic has been printed.
                Err(_) => return,
            }
        }
        if tables.changed().await.is_err() {
            return;
        }
    }
}
