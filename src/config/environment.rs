//! Settings from environment variables: `LARDER_MAXMEMORY_POLICY` sets `maxmemory-policy`.

use std::fs;
use std::path::Path;

use crate::error::SettingError;
use crate::redis::Dialect;
use crate::redis::variables::ImageVariables;
use crate::sources::{Setting, Source};

/// The beginning of the names of all variables.
pub const PREFIX: &str = "LARDER_";
/// With this beginning, a variable only changes a default. An image uses it, so that a mounted file
/// still decides.
const DEFAULT_PREFIX: &str = "LARDER_DEFAULT_";
const FILE_VARIABLE: &str = "LARDER_CONFIG";
/// Set by the image, where the variables of Redis's images apply under each name of the server.
const IMAGE_VARIABLE: &str = "LARDER_IN_IMAGE";
/// Beginnings of variables that name no parameter. Tests and benchmarks set them.
const FOREIGN: [&str; 5] = [
    "LARDER_TEST_",
    "LARDER_SIM_",
    "LARDER_WRITE_",
    "LARDER_FUZZ_",
    "LARDER_BENCH_",
];

/// Settings from the environment.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub settings: Vec<Setting>,
    /// Path of the configuration file, from `LARDER_CONFIG`.
    pub file: Option<String>,
    pub of_images: ImageVariables,
    pub is_in_image: bool,
    /// By the program's name.
    pub dialect: Dialect,
}

impl Environment {
    /// Whether [`read`](Self::read) may use the value of this variable.
    pub fn knows(variable: &str) -> bool {
        variable.starts_with(PREFIX) || ImageVariables::applies(variable)
    }

    /// Reads the `LARDER_` variables and those of Redis's images among these names and values.
    pub fn read(variables: impl Iterator<Item = (String, String)>) -> Self {
        let mut found = Self::default();
        for (variable, text) in variables {
            if variable == FILE_VARIABLE {
                found.file = Some(text).filter(|path| !path.is_empty());
                continue;
            }
            if variable == IMAGE_VARIABLE {
                found.is_in_image = !text.is_empty();
                continue;
            }
            if is_link(&variable, &text)
                || FOREIGN.iter().any(|foreign| variable.starts_with(foreign))
            {
                continue;
            }
            if ImageVariables::knows(&variable) {
                found.of_images.insert(variable, text);
                continue;
            }
            let (name, source) = match (
                variable.strip_prefix(DEFAULT_PREFIX),
                variable.strip_prefix(PREFIX),
            ) {
                (Some(name), _) => (name, Source::Default),
                (None, Some(name)) => (name, Source::Environment),
                (None, None) => continue,
            };
            let name = name.to_ascii_lowercase().replace('_', "-");
            found.settings.push(Setting {
                name,
                text,
                origin: variable,
                source,
            });
        }
        found
    }

    /// Checks the configuration file that the command line of a server names.
    ///
    /// # Errors
    /// `LARDER_CONFIG` names another one. Neither may be left out, because it may have the
    /// password.
    pub fn check_file(&self, named: &Path) -> Result<(), SettingError> {
        let resolved = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        match &self.file {
            Some(own) if resolved(Path::new(own)) != resolved(named) => Err(SettingError(format!(
                "the command line names {}, and {FILE_VARIABLE} names {own}, but a server reads only one \
                 file; put all settings into one, and name only that",
                named.display()
            ))),
            _ => Ok(()),
        }
    }
}

/// Whether Kubernetes or Docker has set the variable, to describe a service such as `larder` or
/// `larder-metrics`.
fn is_link(variable: &str, text: &str) -> bool {
    let is_number = |rest: &str| rest.starts_with(|first: char| first.is_ascii_digit());
    ["_SERVICE_HOST", "_SERVICE_PORT", "_ENV_"]
        .iter()
        .any(|part| variable.contains(part))
        || variable.split("_PORT_").skip(1).any(is_number)
        || variable.ends_with("_PORT") && text.contains("://")
        || variable.ends_with("_NAME") && text.starts_with('/')
}

#[cfg(test)]
mod tests {
    use super::Environment;
    use crate::params::PARAMS;

    fn read(list: &[(&str, &str)]) -> Environment {
        Environment::read(
            list.iter()
                .map(|&(name, value)| (name.to_owned(), value.to_owned())),
        )
    }

    #[test]
    fn unrelated_variables_are_ignored() {
        let found = read(&[
            ("HOME", "/"),
            ("LARDER_MAXMEMORY_POLICY", "noeviction"),
            ("LARDER_CONFIG", "/etc/larder.toml"),
            ("LARDER_TEST_SERVER", "x"),
        ]);
        assert_eq!(found.file.as_deref(), Some("/etc/larder.toml"));
        let names: Vec<&str> = found
            .settings
            .iter()
            .map(|setting| setting.name.as_str())
            .collect();
        assert_eq!(names, ["maxmemory-policy"]);
    }

    #[test]
    fn the_links_of_any_service_are_ignored() {
        for service in [
            "LARDER",
            "LARDER_METRICS",
            "LARDER_GATEWAY",
            "LARDER_NODE",
            "LARDER_PORT_X",
            "LARDER_0",
        ] {
            for (ending, text) in [
                ("SERVICE_HOST", "10.0.0.7"),
                ("SERVICE_PORT", "9121"),
                ("SERVICE_PORT_HTTP", "9121"),
                ("PORT", "tcp://10.0.0.7:9121"),
                ("PORT_9121_TCP", "tcp://10.0.0.7:9121"),
                ("PORT_9121_TCP_PROTO", "tcp"),
                ("PORT_53_UDP_PORT", "53"),
                ("PORT_9121_TCP_ADDR", "10.0.0.7"),
                ("NAME", "/web/larder"),
                ("ENV_LARDER_BIND", "*"),
            ] {
                let variable = format!("{service}_{ending}");
                assert!(read(&[(&variable, text)]).settings.is_empty(), "{variable}");
            }
        }
    }

    #[test]
    fn every_parameter_has_a_variable_that_finds_it() {
        for param in PARAMS {
            assert_eq!(
                read(&[(&param.variable(), param.default)]).settings[0].name,
                param.name
            );
        }
    }
}
