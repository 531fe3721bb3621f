//! The check before a start: a server that was meant to have a password never starts open.
//!
//! A later source replaces the whole value of a parameter, and a definition of the user `default`
//! overrides `requirepass`. So the check compares the resulting user with each setting, including
//! those that have been replaced.

use std::path::Path;

use crate::acl::sources::{parse_file, read_configured};
use larder_config::Config;
use larder_config::error::SettingError;
use larder_config::file;
use larder_config::redis::variables::has_password;
use larder_config::sources::{Setting, Source, Startup};
use larder_hub::security::user::DEFAULT_USER;

/// Checks that the user `default` is not open, or that no setting asks for a password. Adds the
/// warning for an open one.
///
/// # Errors
/// One line with the setting that asks for a password, and the one that defeats it.
pub fn check(startup: &mut Startup) -> Result<(), SettingError> {
    let Startup {
        config,
        access,
        warnings,
        ..
    } = startup;
    warnings.extend(replaced_passwords(&access.settings, config));

    // The start reports invalid users when it loads them.
    let Ok(users) = read_configured(config) else {
        return Ok(());
    };
    let defined = users.get(DEFAULT_USER);
    if !defined.map_or(config.requirepass.expose().is_empty(), |user| {
        user.is_open()
    }) {
        return Ok(());
    }

    let Some(request) = access
        .settings
        .iter()
        .rfind(|setting| protects(setting, config))
    else {
        warnings.extend(access.warning.take());
        for setting in access
            .settings
            .iter()
            .filter(|setting| setting.source == Source::Environment && setting.text.is_empty())
        {
            warnings.push(format!(
                "{}: the variable is empty, so clients need no password",
                setting.place()
            ));
        }
        return access
            .objection
            .take()
            .map_or(Ok(()), |why| Err(SettingError(why)));
    };

    let last = |name: &str| last_named(&access.settings, name);
    let place = |setting: Option<&Setting>| setting.unwrap_or(request).place();
    let asking = request.place();
    let mistake = if defined.is_none() {
        format!(
            "{}: this replaces the value that protects the user default ({asking}), so clients would need no \
             password; remove this setting, or give it the password",
            place(last(&request.name))
        )
    } else {
        let is_definition = |setting: &&Setting| {
            setting.is_named("user") && is_open_in(setting, config) == Some(true)
        };
        let definition = if config.aclfile.is_empty() {
            access.settings.iter().rfind(is_definition)
        } else {
            last("aclfile")
        };
        format!(
            "{}: the user default has nopass here, which overrides the setting that protects it ({asking}); write \
             `>PASSWORD` in place of nopass",
            place(definition)
        )
    };

    Err(SettingError(format!(
        "{mistake}; for a server without a password, remove the other setting"
    )))
}

/// A warning for each setting with a password that has no effect, because another one takes its
/// place.
fn replaced_passwords(settings: &[Setting], config: &Config) -> Vec<String> {
    let last = |name: &str| last_named(settings, name);
    let mut warnings = Vec::new();
    for setting in settings.iter().filter(|setting| protects(setting, config)) {
        let file =
            last("requirepass-file").filter(|file| has_password(setting) && has_password(file));
        // A later `user` may have all the lines of an earlier one.
        let keeps = |winner: &&Setting| {
            setting
                .text
                .lines()
                .all(|line| winner.text.lines().any(|kept| kept == line))
        };

        if let Some(winner) = file
            .or_else(|| last(&setting.name))
            .filter(|winner| !keeps(winner))
        {
            warnings.push(format!(
                "{}: this replaces the password of another setting ({})",
                winner.place(),
                setting.place()
            ));
        }
    }
    warnings
}

/// The setting of a parameter that takes effect.
fn last_named<'a>(settings: &'a [Setting], name: &str) -> Option<&'a Setting> {
    settings.iter().rfind(|setting| setting.is_named(name))
}

/// Whether clients would need a password if this were the only setting.
fn protects(setting: &Setting, config: &Config) -> bool {
    has_password(setting) || is_open_in(setting, config) == Some(false)
}

/// Whether the user `default` of a `user` or an `aclfile` is open; `None` if the setting does not
/// define it.
fn is_open_in(setting: &Setting, config: &Config) -> Option<bool> {
    let lines: String = if setting.is_named("user") {
        setting
            .text
            .lines()
            .map(|line| format!("user {line}\n"))
            .collect()
    } else if setting.is_named("aclfile") {
        // For Redis, a relative path begins in `dir`.
        let in_dir = |_| file::contents(&Path::new(&config.dir).join(&setting.text));
        match file::contents(Path::new(&setting.text)).or_else(in_dir) {
            Ok(lines) => lines,
            // A file that cannot be read may have been meant to protect the user.
            Err(_) => return (!setting.text.is_empty()).then_some(false),
        }
    } else {
        return None;
    };

    let is_definition = |line: &&str| line.split_whitespace().nth(1) == Some(DEFAULT_USER);
    let users = parse_file(
        lines.lines().find(is_definition)?,
        config.acl_pubsub_default,
    );
    // Invalid rules may have been meant to protect the user.
    users.map_or(Some(false), |users| {
        users.get(DEFAULT_USER).map(|user| user.is_open())
    })
}
