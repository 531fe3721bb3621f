//! The place from which an import or an estimate takes its keys.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;

use larder_config::Config;
use larder_config::tls::TlsFiles;
use larder_redis_client::endpoint::{Endpoint, ServerTarget};

/// Limit for each step with a server. A large value takes long.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The meaning of the arguments `SOURCE`.
pub(super) enum Origin {
    File(PathBuf),
    /// A server or nodes of a cluster, and the only database that their addresses name.
    Servers {
        seeds: Vec<ServerTarget>,
        only_db: Option<u64>,
    },
}

impl Origin {
    /// The `tls-` parameters of `config` apply to a server with TLS, with `cacert` in place of its
    /// CA.
    ///
    /// # Errors
    /// A source is invalid. The text does not repeat it.
    pub(super) fn parse(
        sources: &[String],
        cacert: Option<&String>,
        config: &Config,
    ) -> anyhow::Result<Self> {
        if let [path] = sources
            && !path.contains("://")
        {
            if path.contains(':') && !Path::new(path).exists() {
                // The text may have a password.
                bail!("the source is no file; for a server, write it as redis://host:port");
            }
            return Ok(Self::File(path.into()));
        }
        let mut config = config.clone();
        config.tls_ca_cert_file = cacert.cloned().unwrap_or(config.tls_ca_cert_file);
        let mut seeds = Vec::new();
        let mut only_db = None;
        for url in sources {
            let (mut seed, db) = ServerTarget::from_url(url, STEP_TIMEOUT)?;
            if let Endpoint::Tls(_, _, files) = &mut seed.endpoint {
                *files = Some(TlsFiles::read(&config)?.into());
            }
            if only_db.is_some() && db.is_some() && only_db != db {
                bail!("the sources name different databases; import one after the other");
            }
            seeds.push(seed);
            only_db = only_db.or(db);
        }
        Ok(Self::Servers { seeds, only_db })
    }
}
