//! Keeps the rules of PREFIX SET: in `dir`, so that they hold before the snapshot is loaded, and in
//! a cluster as agreed settings.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use tracing::error;

use crate::agreed::{self, RULES};
use crate::core::context::Cx;
use larder_base::file::{self, FILE_MODE};
use larder_cache_policy::prefix_rules::definition::{
    self, RuleDefinitions, RuleOptions, RuleScope,
};
use larder_cluster_rules::slot_table::{FullVersion, SlotTable};
use larder_config::Config;
use larder_hub::Hub;
use larder_hub::cache::rules::CommandRules;
use larder_resp::error::Error;
use larder_stored::format::PREFIX_RULES;

/// The longest line has 600 bytes.
const FILE_MAX_BYTES: usize = 1024 * definition::RULES_MAX;

/// The path of the file with the rules; `None` without `dir`.
pub fn path(config: &Config) -> Option<PathBuf> {
    (!config.dir.is_empty()).then(|| Path::new(&config.dir).join(PREFIX_RULES.name))
}

/// Installs the rules that an earlier process has left in `dir`.
///
/// # Errors
/// The rules cannot be read or are invalid.
pub fn load(hub: &Hub) -> anyhow::Result<()> {
    let Some(path) = path(&hub.config.load()) else {
        return Ok(());
    };
    replace(hub, read(&path)?, None);
    Ok(())
}

/// Reads a file with rules. A missing one has none.
///
/// # Errors
/// The file cannot be read, has a later version, or has an invalid rule.
pub fn read(path: &Path) -> anyhow::Result<RuleDefinitions> {
    let unreadable = || format!("cannot load {}", path.display());
    let bytes = match file::read(path, FILE_MAX_BYTES) {
        // A later step of the start reports a `dir` that is no directory.
        Err(error) if file::is_missing(&error) => return Ok(RuleDefinitions::new()),
        read => read.with_context(unreadable)?,
    };
    let text = String::from_utf8(bytes).with_context(unreadable)?;

    // No rule has a number after its prefix.
    let first_line = text.lines().next().unwrap_or_default();
    if let Some(Ok(version)) = first_line.strip_prefix("#version ").map(str::parse) {
        PREFIX_RULES.check(version).with_context(unreadable)?;
    }
    definition::parse_lines(&text).with_context(|| unreadable() + "; correct it")
}

/// Replaces the file with the rules.
///
/// # Errors
/// Those of the system. The file is unchanged.
pub fn save(path: &Path, rules: &RuleDefinitions) -> io::Result<()> {
    file::replace(
        path,
        (definition::print_lines(rules) + "\n").as_bytes(),
        FILE_MODE,
    )
}

fn replace(hub: &Hub, rules: RuleDefinitions, agreed_version: Option<FullVersion>) {
    let Ok(()) = hub.rules.change(|present| {
        *present = CommandRules {
            rules,
            agreed_version,
        };
        Ok::<_, Infallible>(())
    });
}

/// Sets or removes a rule: in a cluster at all nodes, and otherwise also in `dir`. Returns whether
/// there was a rule to set or remove.
///
/// # Errors
/// There would be too many rules, the file cannot be written, or the cluster does not agree.
pub(super) fn change(
    cx: &mut Cx<'_>,
    scope: &RuleScope,
    options: Option<RuleOptions>,
) -> Result<bool, Error> {
    let hub = cx.hub;
    if hub.cluster.is_enabled() {
        let plan = |_: &mut Cx<'_>| {
            let is_change = edit(
                &mut hub.rules.of_commands(|present| present.rules.clone()),
                scope,
                options,
            )?;
            let value = options.map(|options| Arc::from(options.to_string().as_bytes()));
            Ok(Vec::from_iter(
                is_change.then(|| (scope.to_string(), value)),
            ))
        };
        return Ok(agreed::change(cx, RULES, plan)? > 0);
    }
    hub.rules.change(|present| {
        let is_change = edit(&mut present.rules, scope, options)?;
        if is_change && let Some(path) = path(&hub.config.load()) {
            save(&path, &present.rules).map_err(|error| {
                Error::err(format_args!("cannot save {}: {error}", path.display()))
            })?;
        }
        Ok(is_change)
    })
}

/// Returns false if the rule to remove is missing.
fn edit(
    rules: &mut RuleDefinitions,
    scope: &RuleScope,
    options: Option<RuleOptions>,
) -> Result<bool, Error> {
    let Some(options) = options else {
        return Ok(rules.remove(scope).is_some());
    };
    rules.insert(scope.clone(), options);
    if rules.len() > definition::RULES_MAX {
        return Err(Error::err(definition::RuleError::TooMany));
    }
    Ok(true)
}

/// Replaces the rules of PREFIX SET by those of a slot table, unless they are the same version. A
/// rule that this release does not understand costs only itself.
pub fn install_agreed(hub: &Hub, table: &SlotTable) {
    let agreed = table.settings_of(RULES);
    let agreed_version = Some(FullVersion {
        generation: table.generation,
        version: agreed.version,
    });
    if hub
        .rules
        .of_commands(|present| present.agreed_version == agreed_version)
    {
        return;
    }
    let mut rules = RuleDefinitions::new();
    for (scope, options) in &agreed.entries {
        match definition::parse_lines(&format!("{scope}{}", String::from_utf8_lossy(options))) {
            Ok(rule) => rules.extend(rule),
            Err(why) => error!("this node ignores the cluster's rule for {scope}: {why}"),
        }
    }
    replace(hub, rules, agreed_version);
}
