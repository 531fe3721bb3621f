//! Passwords and other secrets, and the files from which they can come.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use crate::error::{InvalidValue, SettingError};
use crate::param::ValueKind;
use crate::types::Value;
use crate::{Config, file};

/// CONFIG GET shows this in place of a secret. Setting it changes nothing, so tools can restore
/// what they have read.
pub const HIDDEN: &str = "(hidden)";

/// A shorter cluster secret, such as `change-me`, can be guessed from a recorded handshake.
const CLUSTER_SECRET_LENGTH_MIN: usize = 16;

/// A text that must not reach a log or a client.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret {
    text: String,
    /// Takes precedence. It is kept apart, so that CONFIG REWRITE does not copy it.
    from_file: Option<String>,
}

impl Secret {
    /// The text; empty if none is set.
    pub fn expose(&self) -> &str {
        self.from_file.as_ref().unwrap_or(&self.text)
    }

    /// Reads the file, unless `path` is empty. A final line end is not part of the secret.
    pub(super) fn read(&mut self, path: &str) -> Result<(), SettingError> {
        if path.is_empty() {
            return Ok(());
        }
        match file::contents(Path::new(path))?.trim_end_matches(['\r', '\n']) {
            // A file that is being written must not remove the password.
            "" => {
                return Err(SettingError(format!(
                    "the file {path} is empty; write the secret into it"
                )));
            }
            text => self.from_file = Some(text.to_owned()),
        }
        Ok(())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.expose().is_empty() {
            "none"
        } else {
            "***"
        })
    }
}

impl Value for Secret {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        match text {
            HIDDEN if !self.expose().is_empty() => Ok(self.clone()),
            HIDDEN => Err(InvalidValue::new(
                "CONFIG GET shows this text in place of the secret",
            )),
            _ if self.from_file.is_some() => Err(InvalidValue::new(
                "the value comes from a file; change the file",
            )),
            _ => Ok(Self {
                text: text.to_owned(),
                from_file: None,
            }),
        }
    }

    fn print(&self, _: &ValueKind) -> String {
        self.text.clone()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("text")
    }
}

/// Lines that may have passwords, as those of `user`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Lines(pub Vec<String>);

impl fmt::Debug for Lines {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} lines", self.0.len())
    }
}

impl Value for Lines {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        Ok(Self(lines.map(str::to_owned).collect()))
    }

    fn print(&self, _: &ValueKind) -> String {
        self.0.join("\n")
    }

    fn toml(&self, _: &ValueKind) -> toml_edit::Value {
        self.0.iter().collect()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("lines of text")
    }
}

impl Config {
    /// Checks the secrets of a node whose cluster port is at these addresses.
    ///
    /// # Errors
    /// Other machines can reach the node, and a secret is missing or short.
    pub fn check_cluster_secret(
        &self,
        mut ips: impl Iterator<Item = IpAddr>,
    ) -> Result<(), SettingError> {
        if self.cluster_allow_insecure || ips.all(|ip| ip.is_loopback()) {
            return Ok(());
        }
        if self.cluster_secret.expose().is_empty() {
            return Err(SettingError::new(
                "cluster-secret: required for nodes on other machines; set the same secret on all nodes (or \
                 cluster-allow-insecure, if the network is private, or `bind 127.0.0.1` for nodes on this machine)",
            ));
        }
        let secrets = [
            ("cluster-secret", &self.cluster_secret),
            ("cluster-secret-accepted", &self.cluster_secret_accepted),
        ];
        for (name, secret) in secrets {
            if (1..CLUSTER_SECRET_LENGTH_MIN).contains(&secret.expose().len()) {
                return Err(SettingError(format!(
                    "{name}: must have at least {CLUSTER_SECRET_LENGTH_MIN} characters; `openssl rand -hex 32` makes a \
                     good one"
                )));
            }
        }
        Ok(())
    }

    /// Reads the files of `requirepass` and `masterauth`.
    ///
    /// # Errors
    /// A file is unreadable or empty.
    pub(crate) fn read_password_files(&mut self) -> Result<(), SettingError> {
        self.requirepass.read(&self.requirepass_file)?;
        self.masterauth.read(&self.masterauth_file)
    }

    /// Reads the files of `cluster-secret` and `cluster-secret-accepted`.
    ///
    /// # Errors
    /// A file is unreadable or empty.
    pub fn read_cluster_secret_files(&mut self) -> Result<(), SettingError> {
        // A rotation writes the files in the other order, so an old secret is never read with a
        // later accepted one.
        self.cluster_secret_accepted
            .read(&self.cluster_secret_accepted_file)?;
        self.cluster_secret.read(&self.cluster_secret_file)
    }
}
