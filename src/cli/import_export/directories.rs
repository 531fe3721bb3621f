//! `larder import DIR...`: copies all that stopped servers have in their data directories. It needs
//! none of a cluster's own state, so it also serves for a directory from which no node can start.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::Report;
use super::import::{SKIPPED_EXIT_CODE, copy_file, output};
use crate::output::Output;
use crate::target::require_larder;
use larder_base::text::counted;
use larder_cache_policy::prefix_rules::definition::{RuleDefinitions, RuleOptions};
use larder_command::acl::sources::AgreedUsers;
use larder_command::cache::rule_sources;
use larder_config::persistence::SnapshotPaths;
use larder_persistence::file::current_path;
use larder_rdb::reader::ReadError;
use larder_rdb::skipped::SkippedKeys;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;
use larder_stored::file::{FileError, InvalidFile};
use larder_stored::format::{CLUSTER_ID, PREFIX_RULES, USERS};

/// The contents of the directories. Where they differ, the later one counts.
#[derive(Default)]
pub(super) struct Directories {
    snapshots: Vec<PathBuf>,
    rules: RuleDefinitions,
    users: Option<AgreedUsers>,
    /// The files that are missing or unreadable, each with the reason. The other directories often
    /// have copies of their contents, so the import goes on.
    left_out: Vec<String>,
}

impl Directories {
    /// Reads the users and rules, and finds the snapshots with this name.
    ///
    /// # Errors
    /// A path is no directory, or has no file of a server.
    pub(super) fn open(dirs: &[String], snapshot_name: &str) -> anyhow::Result<Self> {
        let mut found = Self::default();
        for dir in dirs.iter().map(Path::new) {
            if !dir.is_dir() {
                bail!(
                    "{} is no directory; name only directories, or one file",
                    dir.display()
                );
            }

            let is_node = CLUSTER_ID.path(dir).exists();
            let paths = SnapshotPaths::beside(dir.join(snapshot_name));
            let snapshot = current_path(&paths, is_node);
            let rules = dir.join(PREFIX_RULES.name);
            if !is_node && !snapshot.exists() && !rules.exists() {
                bail!(
                    "{} has no data of a server; name its `dir`, or a snapshot",
                    dir.display()
                );
            }

            if snapshot.exists() {
                found.snapshots.push(snapshot.to_owned());
            } else {
                found.left_out.push(format!(
                    "{} has no snapshot {snapshot_name}: its server did not stop in order, or had another dbfilename",
                    dir.display()
                ));
            }
            if rules.exists() {
                match rule_sources::read(&rules) {
                    Ok(rules) => found.rules = rules,
                    Err(reason) => found.left_out.push(format!("{reason:#}")),
                }
            }
            match USERS.read(dir) {
                Ok(users) => found.users = users.or(found.users),
                Err(FileError::Invalid(path, InvalidFile::Damaged)) => {
                    found
                        .left_out
                        .push(format!("{} is damaged", path.display()));
                }
                Err(reason) => return Err(reason.into()),
            }
        }
        Ok(found)
    }

    pub(super) fn import(
        &self,
        server: &ServerTarget,
        report: Report<'_>,
    ) -> anyhow::Result<Output> {
        require_larder(server)?;

        // Rules that protect keys come first. The others would change the TTLs of imported keys.
        self.set_rules(server, |options| RuleOptions {
            is_pinned: options.is_pinned,
            is_plain: options.is_plain,
            ..RuleOptions::default()
        })?;

        let mut snapshots = 0;
        let mut skipped = SkippedKeys::default();
        let mut left_out = self.left_out.clone();
        for path in &self.snapshots {
            match copy_file(path, server, report) {
                Ok(file) => {
                    report(&format!("{}: {file}", path.display()));
                    skipped.merge(&file.skipped);
                    snapshots += 1;
                }
                Err(reason) if reason.is::<ReadError>() => left_out.push(format!(
                    "{reason:#}; a single server that starts on a copy of it loads the intact keys"
                )),
                Err(reason) => return Err(reason),
            }
        }
        self.set_rules(server, |options| options)?;

        // The users come last, because they may lock this client out.
        let mut connection = ServerConnection::open(server)?;
        let mut users = 0;
        for words in self.users.iter().flat_map(AgreedUsers::commands) {
            connection.call(&words).context("cannot set a user")?;
            users += 1;
        }

        let summary = format!(
            "imported {}, {} and {}",
            counted(snapshots, "snapshot"),
            counted(self.rules.len() as u64, "prefix rule"),
            counted(users, "user")
        );
        let mut output = output(&summary, &skipped, "");
        for reason in left_out {
            output.text += &format!("left out: {reason}\n");
            output.exit_code = SKIPPED_EXIT_CODE;
        }
        Ok(output)
    }

    /// Sets each rule, with the options that `select` keeps of it.
    fn set_rules(
        &self,
        server: &ServerTarget,
        select: impl Fn(RuleOptions) -> RuleOptions,
    ) -> anyhow::Result<()> {
        let mut connection = ServerConnection::open(server)?;
        for (scope, options) in &self.rules {
            let db = scope.db.map_or_default(|db| format!("DB {db}"));
            let options = format!("{db}{}", select(*options));
            let mut words = vec![&b"PREFIX"[..], b"SET", &scope.prefix];
            words.extend(options.split_whitespace().map(str::as_bytes));
            connection
                .call(&words)
                .context("the target refuses a prefix rule")?;
        }
        Ok(())
    }
}
