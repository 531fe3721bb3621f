//! Checks `cluster-secret` and `cluster-secret-accepted`, derives their keys, and reloads their
//! files.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;

use anyhow::bail;
use tracing::{error, info, warn};

use crate::security::FILE_CHECK;
use larder_cluster_node::node::Node;
use larder_cluster_node::transport::noise::{Secrets, stretch};
use larder_config::Config;
use larder_config::secret::Secret;
use larder_hub::security::reloads::Reloaded;

/// The node's own key, which is empty without a secret, and another one that it accepts.
type Keys = (Vec<u8>, Option<Vec<u8>>);

/// Derives the keys of a node that listens at these addresses. Each may take half a second.
///
/// # Errors
/// Other machines can reach the node, and a secret is missing or short.
pub(crate) fn keys(config: &Config, listen: &[SocketAddr]) -> anyhow::Result<Keys> {
    config.check_cluster_secret(listen.iter().map(SocketAddr::ip))?;
    let key = |secret: &Secret| {
        Some(secret.expose())
            .filter(|text| !text.is_empty())
            .map(|text| stretch(text, &config.cluster_name))
    };
    Ok((
        key(&config.cluster_secret).unwrap_or_default(),
        key(&config.cluster_secret_accepted),
    ))
}

/// Starts a thread that gives the node new secrets from their files, if it has any. The thread ends
/// with the node.
pub(crate) fn follow_files(node: &Arc<Node>, listen: Vec<SocketAddr>) {
    let mut config = Config::clone(&node.hub().config.load());
    let node = Arc::downgrade(node);
    if config.cluster_secret_file.is_empty() && config.cluster_secret_accepted_file.is_empty() {
        return;
    }
    let mut last_error = None;
    let run = move || {
        loop {
            thread::sleep(FILE_CHECK);
            let result = reload(&mut config, &listen);
            let Some(node) = node.upgrade() else { return };
            let result = node
                .hub()
                .security
                .reloads
                .record(Reloaded::ClusterSecret, result);
            if let Ok(Some((own, accepted))) = &result {
                node.rpc().pool().set_secrets(Secrets {
                    own,
                    accepted: accepted.as_deref(),
                });
                info!("loaded a new cluster secret from its file");
            }
            let error = result.err().map(|error| format!("{error:#}"));
            if let Some(why) = error.as_ref().filter(|_| error != last_error) {
                error!("{why}; the previous contents stay in use");
            }
            last_error = error;
        }
    };
    if let Err(error) = thread::Builder::new()
        .name("larder-secret".to_owned())
        .spawn(run)
    {
        error!("cannot start a thread: {error}; a new cluster-secret needs a restart");
    }
}

/// Reads the files into `config`. Returns the keys if a secret has changed.
fn reload(config: &mut Config, listen: &[SocketAddr]) -> anyhow::Result<Option<Keys>> {
    let mut new = config.clone();
    new.read_cluster_secret_files()?;
    if new == *config {
        return Ok(None);
    }
    let is_replaced = new.cluster_secret != config.cluster_secret;
    if is_replaced && new.cluster_secret.expose() != config.cluster_secret_accepted.expose() {
        bail!(
            "cluster-secret-file: other nodes would reject the new secret; restore the old one, and first write the \
            new one into cluster-secret-accepted-file on all nodes"
        );
    }
    let mut effective = new.clone();
    // Two files do not change at once. Other nodes may still send the previous secret while both
    // have the new one.
    if is_replaced && new.cluster_secret.expose() == new.cluster_secret_accepted.expose() {
        warn!(
            "the previous cluster-secret stays accepted until cluster-secret-accepted-file changes"
        );
        effective.cluster_secret_accepted = config.cluster_secret.clone();
    }
    let keys = keys(&effective, listen)?;
    *config = new;
    Ok(Some(keys))
}
