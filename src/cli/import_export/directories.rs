//! `larder import DIR...`: copies all that stopped servers have in their data directories. It needs
//! none of a cluster's own state, so it also serves for a directory from which no node can start.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::Report;
use super::import::{ImportedFile, copy_file, output};
use crate::output::Output;
use crate::target::require_larder;
use larder_base::text::counted;
use larder_cache_policy::prefix_rules::definition::RuleDefinitions;
use larder_command::acl::sources::AgreedUsers;
use larder_command::cache::rule_sources;
use larder_config::persistence::SnapshotPaths;
use larder_persistence::file::current_path;
use larder_rdb::skipped::SkippedKeys;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;
use larder_stored::format::{CLUSTER_ID, PREFIX_RULES, USERS};

/// The contents of the directories. Where they differ, the later one counts.
#[derive(Default)]
pub(super) struct Directories {
    snapshots: Vec<PathBuf>,
    rules: RuleDefinitions,
    users: Option<AgreedUsers>,
}

impl Directories {
    /// Reads the users and rules, and finds the snapshots with this name.
    ///
    /// # Errors
    /// A file cannot be read, or a directory has none.
    pub(super) fn open(dirs: &[String], snapshot_name: &str) -> anyhow::Result<Self> {
        let mut found = Self::default();
        for dir in dirs.iter().map(Path::new) {
            let is_node = CLUSTER_ID.path(dir).exists();
            let paths = SnapshotPaths::beside(dir.join(snapshot_name));
            let snapshot = Some(current_path(&paths, is_node)).filter(|path| path.exists());
            let rules = Some(dir.join(PREFIX_RULES.name)).filter(|path| path.exists());
            let users = USERS.read(dir)?;
            if !is_node && snapshot.is_none() && rules.is_none() && users.is_none() {
                bail!(
                    "{} has no data of a server; name its `dir`, or a snapshot",
                    dir.display()
                );
            }

            found.snapshots.extend(snapshot.map(Path::to_owned));
            if let Some(path) = rules {
                found.rules = rule_sources::read(&path)?;
            }
            found.users = users.or(found.users);
        }
        Ok(found)
    }

    pub(super) fn import(
        &self,
        server: &ServerTarget,
        report: Report<'_>,
    ) -> anyhow::Result<Output> {
        require_larder(server)?;

        // The rules come first, because they protect keys from eviction.
        let mut connection = ServerConnection::open(server)?;
        for (scope, options) in &self.rules {
            let db = scope.db.map_or_default(|db| format!("DB {db}"));
            let options = format!("{db}{options}");
            let mut words = vec![&b"PREFIX"[..], b"SET", &scope.prefix];
            words.extend(options.split_whitespace().map(str::as_bytes));
            connection
                .call(&words)
                .with_context(|| format!("cannot set the rule for {scope}"))?;
        }

        let mut skipped = SkippedKeys::default();
        for path in &self.snapshots {
            let ImportedFile { keys, skipped: own } = copy_file(path, server, report)?;
            report(&format!("{}: {}", path.display(), counted(keys, "key")));
            skipped.merge(&own);
        }

        // The users come last, because they may lock this client out. The first connection may have
        // timed out by now.
        let mut connection = ServerConnection::open(server)?;
        let mut users = 0;
        for words in self.users.iter().flat_map(AgreedUsers::commands) {
            connection.call(&words).context("cannot set a user")?;
            users += 1;
        }

        let summary = format!(
            "imported {}, {} and {}",
            counted(self.snapshots.len() as u64, "snapshot"),
            counted(self.rules.len() as u64, "prefix rule"),
            counted(users, "user")
        );
        Ok(output(&summary, &skipped, ""))
    }
}
