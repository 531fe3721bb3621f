//! The disk as Redis's settings describe it: its defaults for snapshots, `save ""`, and
//! `appendonly yes`.

use std::path::Path;

use crate::Config;
use crate::params::PARAMS;
use crate::redis::Dialect;

/// Redis's default of `save`, as pairs of seconds and changes.
const REDIS_SAVE_POINTS: [(u64, u64); 3] = [(3600, 1), (300, 100), (60, 10_000)];
/// Time between two snapshots that take the place of the append-only file.
const APPEND_ONLY_SECONDS: u64 = 60;
/// Redis's default of `dir`.
const WORKING_DIRECTORY: &str = ".";

/// The settings for Redis's append-only file: `appendonly`, `appenddirname` and `appendfilename`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppendOnly {
    /// The place of `appendonly yes`, for messages; `None` without that setting.
    pub request: Option<String>,
    pub directory: String,
    pub file: String,
}

/// Sets `dir`, `save` and `save-on-shutdown` as Redis would, where `explicit` does not name them. A
/// node with `cluster-seeds` does not replace a Redis. It gets no `dir` that it has not asked for,
/// because a node with one keeps its slots when it stops.
pub fn complete(config: &mut Config, dialect: Dialect, explicit: &[&str], is_append_only: bool) {
    let is_set = |name: &str| explicit.contains(&name);
    let replaces_redis = dialect == Dialect::Redis && config.cluster_seeds.is_empty();
    if replaces_redis && !config.is_clustered() && !is_set("save") {
        config.save.0 = REDIS_SAVE_POINTS.to_vec();
    }
    if is_append_only {
        replace_append_only(config);
    }
    let wants_disk = is_append_only || !config.save.0.is_empty();
    if !is_set("dir") && (replaces_redis || wants_disk) {
        config.dir = WORKING_DIRECTORY.to_owned();
    }
    if is_set("save") && !wants_disk && !is_set("save-on-shutdown") {
        config.save_on_shutdown = false;
    }
    if dialect == Dialect::Redis && is_set("dir") {
        move_paths_into_dir(config);
    }
}

/// Adds the snapshots that take the place of the append-only file. A cluster node would never load
/// them.
pub(crate) fn replace_append_only(config: &mut Config) {
    let point = (APPEND_ONLY_SECONDS, 1);
    if !config.is_clustered() && !config.save.0.contains(&point) {
        config.save.0.push(point);
    }
}

/// Redis makes `dir` its working directory, so its relative paths begin there.
fn move_paths_into_dir(config: &mut Config) {
    for param in PARAMS.iter().filter(|param| param.names_file()) {
        let path = param.print(config);
        if !path.is_empty() {
            let joined = Path::new(&config.dir).join(path);
            param
                .assign(config, &joined.to_string_lossy())
                .expect("a path may be any text");
        }
    }
}

impl AppendOnly {
    /// The warning that says what the server does instead, if the settings ask for the file.
    pub(crate) fn warning(&self, config: &Config) -> Option<String> {
        let place = self.request.as_ref()?;
        let instead = if config.is_clustered() {
            "a node saves a snapshot when it stops, and replicas protect its keys against a crash"
                .to_owned()
        } else {
            format!(
                "the server saves a snapshot every {APPEND_ONLY_SECONDS} s and when it stops, so a crash loses the \
                 changes since the last one"
            )
        };
        Some(format!("{place}: there is no append-only file; {instead}"))
    }
}
