//! Sources of values and their precedence: flag, environment, file, default.
//!
//! Parsing the command line belongs to `cli`; here a flag is already a [`Setting`].

use crate::config::error::{InvalidValue, SettingError};
use crate::config::file;
use crate::config::param::{self, Param, ValueKind};
use crate::config::params::{Config, PARAMS};
use std::path::Path;

const PREFIX: &str = "LARDER_";
const FILE_VARIABLE: &str = "LARDER_CONFIG";
/// Set by a server for the program that replaces it in an upgrade.
pub const UPGRADE_VARIABLE: &str = "LARDER_UPGRADE_FROM";
/// Prefixes of unrelated `LARDER_` variables. Tests and benchmarks set some. Kubernetes and Docker set others in
/// each container next to a service called "larder".
const FOREIGN: [&str; 10] = [
    UPGRADE_VARIABLE,
    "LARDER_TEST_",
    "LARDER_SIM_",
    "LARDER_WRITE_",
    "LARDER_FUZZ_",
    "LARDER_BENCH_",
    "LARDER_SERVICE_",
    "LARDER_PORT_",
    "LARDER_NAME",
    "LARDER_ENV_",
];

/// A parameter's value and its origin.
#[derive(Clone, Debug)]
pub struct Setting {
    pub param: &'static Param,
    /// The value in the words of CONFIG SET.
    pub text: String,
    /// Origin for errors: `larder.toml:3`, `LARDER_PORT` or `--port`.
    pub origin: String,
}

/// Settings from the environment.
#[derive(Debug, Default)]
pub struct Environment {
    pub settings: Vec<Setting>,
    /// Path of the configuration file, from `LARDER_CONFIG`.
    pub file: Option<String>,
}

/// Reads the `LARDER_` variables. One that names no parameter is an error.
pub fn environment(variables: impl Iterator<Item = (String, String)>) -> Result<Environment, SettingError> {
    let mut found = Environment::default();
    for (variable, value) in variables {
        let Some(name) = variable.strip_prefix(PREFIX) else {
            continue;
        };
        if variable == FILE_VARIABLE {
            found.file = Some(value).filter(|path| !path.is_empty());
            continue;
        }
        let linked = variable == "LARDER_PORT" && value.contains("://");
        if linked || FOREIGN.iter().any(|foreign| variable.starts_with(foreign)) {
            continue;
        }
        let name = name.to_ascii_lowercase().replace('_', "-");
        let param = param::find_for_start(&name).map_err(|error| error.at(&variable))?;
        found.settings.push(Setting { param, text: value, origin: variable });
    }
    Ok(found)
}

impl Setting {
    /// The warning for a value that is ignored, or for a secret in a flag.
    pub fn warning(&self) -> Option<String> {
        if let Some(why) = self.reason_to_ignore() {
            return Some(format!("{} is ignored, because {why}; remove it", self.place()));
        }
        let is_exposed = self.param.secret && self.origin.starts_with("--") && !self.text.is_empty();
        is_exposed.then(|| {
            format!(
                "{} is visible to all users in the process list; use a file or the environment",
                self.origin
            )
        })
    }

    /// A value is ignored if it asks for a feature that the server lacks.
    fn reason_to_ignore(&self) -> Option<&'static str> {
        let ValueKind::Only { value, why } = self.param.kind else { return None };
        (!self.param.strict && !self.text.eq_ignore_ascii_case(value)).then_some(why)
    }

    /// The origin, and the parameter's name unless the origin contains it.
    fn place(&self) -> String {
        let Self { param, origin, .. } = self;
        let is_named =
            param.name.is_empty() || origin.trim_start_matches('-').eq_ignore_ascii_case(param.name);
        if is_named { origin.clone() } else { format!("{origin}: {}", param.name) }
    }

    /// Stores the value unless it is ignored. The error is one line with the origin and the expected value.
    pub fn store(&self, config: &mut Config) -> Result<(), SettingError> {
        if self.reason_to_ignore().is_some() {
            return Ok(());
        }
        let Self { param, text, .. } = self;
        param.assign(config, text).map_err(|InvalidValue(why)| {
            let got = if param.secret { "something else" } else { text };
            // Redis's texts for CONFIG SET only repeat the expected value.
            let is_usual = ["argument", "Invalid"].iter().any(|usual| why.starts_with(usual));
            let reason = match param.kind {
                ValueKind::Only { why, .. } => format!(": {why}"),
                _ if is_usual => String::new(),
                _ => format!(" ({why})"),
            };
            SettingError(format!("{}: expected {}, got '{got}'{reason}", self.place(), param.expects()))
        })
    }
}

/// Stores all settings. The error has one line per invalid setting.
pub fn apply(config: &mut Config, settings: &[Setting]) -> Result<(), SettingError> {
    let mistakes: Vec<String> =
        settings.iter().filter_map(|setting| setting.store(config).err()).map(|error| error.0).collect();
    if mistakes.is_empty() { Ok(()) } else { Err(SettingError(mistakes.join("\n"))) }
}

/// The settings of all sources; a later setting of the same parameter wins.
pub fn gather(
    file: Option<&Path>,
    environment: &[Setting],
    flags: &[Setting],
) -> Result<Vec<Setting>, SettingError> {
    let mut settings = file.map_or_else(|| Ok(Vec::new()), file::read)?;
    settings.extend_from_slice(environment);
    settings.extend_from_slice(flags);
    Ok(settings)
}

/// The configuration that results from `settings`.
pub fn configure(settings: &[Setting]) -> Result<Config, SettingError> {
    let mut config = Config::default();
    apply(&mut config, settings)?;
    config.reconcile();
    if config.is_clustered() && config.replicaof.0.is_some() {
        return Err(SettingError::new(
            "replicaof: a cluster node cannot replicate another server; use `larder import`",
        ));
    }
    if !config.user.0.is_empty() && !config.aclfile.is_empty() {
        return Err(SettingError::new(
            "user: cannot be combined with aclfile; move the users into that file",
        ));
    }
    if config.tls_cluster && config.tls_port == 0 {
        return Err(SettingError::new("tls-cluster: requires tls-port"));
    }
    if config.is_clustered() && config.tls_port != 0 && config.port == 0 && !config.tls_cluster {
        return Err(SettingError::new("port 0: a cluster node with only tls-port requires tls-cluster"));
    }
    if config.gateway_default_database >= config.databases {
        return Err(SettingError::new("gateway-default-database: this server has no such database"));
    }
    if config.sentinel_port != 0 && (!config.is_clustered() || config.gateway_port == 0) {
        return Err(SettingError::new("sentinel-port: requires a cluster and gateway-port"));
    }
    config.check_rules()?;
    config.read_secret_files()?;
    Ok(config)
}

/// The environment variable of every parameter, in the table's order.
pub fn variables() -> impl Iterator<Item = (String, &'static Param)> {
    PARAMS.iter().map(|param| (param.variable(), param))
}

#[cfg(test)]
mod tests {
    use super::{configure, environment};
    use crate::config::param;

    fn variables(list: &[(&str, &str)]) -> impl Iterator<Item = (String, String)> {
        let owned: Vec<(String, String)> =
            list.iter().map(|&(name, value)| (String::from(name), String::from(value))).collect();
        owned.into_iter()
    }

    #[test]
    fn unrelated_variables_are_ignored() {
        let list = [
            ("HOME", "/"),
            ("LARDER_MAXMEMORY_POLICY", "noeviction"),
            ("LARDER_CONFIG", "/etc/larder.toml"),
            ("LARDER_PORT", "tcp://10.0.0.7:6379"),
            ("LARDER_PORT_6379_TCP_ADDR", "10.0.0.7"),
            ("LARDER_SERVICE_HOST", "10.0.0.7"),
            ("LARDER_TEST_SERVER", "x"),
        ];
        let found = environment(variables(&list)).expect("all of them are fine");
        assert_eq!(found.file.as_deref(), Some("/etc/larder.toml"));
        let names: Vec<&str> = found.settings.iter().map(|setting| setting.param.name).collect();
        assert_eq!(names, ["maxmemory-policy"]);
    }

    #[test]
    fn an_unknown_variable_and_a_wrong_value_are_named() {
        let wrong = environment(variables(&[("LARDER_MAXMEMRY", "1")])).expect_err("no such name");
        assert_eq!(
            wrong.to_string(),
            "LARDER_MAXMEMRY: unknown parameter 'maxmemry'; did you mean 'maxmemory'?"
        );
        let found = environment(variables(&[("LARDER_HZ", "fast")])).expect("a known name");
        let why = configure(&found.settings).expect_err("no number");
        assert_eq!(why.to_string(), "LARDER_HZ: hz: expected an integer from 1 to 500, got 'fast'");
    }

    #[test]
    fn every_parameter_has_a_variable_that_finds_it() {
        for (variable, param) in super::variables() {
            let found = environment(variables(&[(&variable, param.default)])).expect(param.name);
            assert_eq!(found.settings[0].param.name, param.name);
            assert!(param::find(param.name).is_some());
        }
    }
}
