//! Certificates: reads the files of the `tls-` parameters, and makes the configurations of rustls
//! from them.
//!
//! - [`advice`]: the cause and the cure for certificates that rustls does not take
//! - `clients`: checks the certificates of clients
//! - `hybrid`: the post-quantum key exchange

pub mod advice;
mod clients;
mod hybrid;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig, SupportedProtocolVersion};
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

use crate::choices::{ClientAuth, TlsVersions};
use crate::error::SettingError;
use crate::tls::clients::ClientVerifier;
use crate::tls::hybrid::X25519MlKem768;
use crate::{Config, file};

/// The clock of a certificate's issuer may be ahead by this much.
const CLOCK_SKEW_SECONDS: u64 = 60;
/// The log and the checks warn of a certificate that expires within this time: 14 days.
pub const EXPIRY_WARNING_MS: u64 = 14 * 24 * 3600 * 1000;

/// The common name of a certificate's subject, if it has one.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let name = Certificate::from_der(certificate)
        .ok()?
        .tbs_certificate()
        .subject()
        .common_name();
    name.ok()?.map(String::from)
}

/// The algorithms of all connections.
pub fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "aws-lc adds two minutes of CPU time to each first build"
    )]
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A PEM file with its parameter. Path and contents are empty if the parameter is.
#[derive(Clone, PartialEq, Eq)]
struct PemFile {
    parameter: &'static str,
    path: String,
    /// The comments between the blocks may have any encoding.
    bytes: Vec<u8>,
}

impl PemFile {
    fn read(parameter: &'static str, path: &str) -> Result<Self, SettingError> {
        let bytes = if path.is_empty() {
            Ok(Vec::new())
        } else {
            file::bytes(Path::new(path))
        };
        Ok(Self {
            parameter,
            path: path.to_owned(),
            bytes: bytes.map_err(|error| error.at(parameter))?,
        })
    }

    fn error(&self, why: impl std::fmt::Display) -> SettingError {
        SettingError(match self.path.as_str() {
            "" => format!("{}: required for these TLS settings", self.parameter),
            path => format!("{}: {path}: {why}", self.parameter),
        })
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, SettingError> {
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let found = Some(parsed.map_err(|why| self.error(why))?).filter(|found| !found.is_empty());
        found.ok_or_else(|| self.error(advice::NO_CERTIFICATE))
    }

    /// One for each well-formed certificate, in the order of the file.
    fn expiries(&self) -> impl Iterator<Item = Expiry> {
        let certificates = self.certificates().unwrap_or_default();
        certificates.into_iter().filter_map(|certificate| {
            let parsed = Certificate::from_der(&certificate).ok()?;
            let end = parsed.tbs_certificate().validity().not_after;
            Some(Expiry {
                parameter: self.parameter,
                at_ms: end.to_unix_duration().as_secs() * 1000,
            })
        })
    }
}

/// A certificate chain with its private key.
#[derive(Clone, PartialEq, Eq)]
struct Identity {
    certificate: PemFile,
    key: PemFile,
}

impl Identity {
    /// Reads the files of two parameters, such as `tls-cert-file` and `tls-key-file`.
    fn read(names: [&'static str; 2], certificate: &str, key: &str) -> Result<Self, SettingError> {
        Ok(Self {
            certificate: PemFile::read(names[0], certificate)?,
            key: PemFile::read(names[1], key)?,
        })
    }

    /// The chain with its key, after a check that they belong together. rustls's own check would
    /// reject a certificate of X.509 version 1, which `openssl x509 -req` makes and most clients
    /// accept.
    fn resolver(&self) -> Result<Arc<SingleCertAndKey>, SettingError> {
        let chain = self.certificate.certificates()?;
        let key = PrivateKeyDer::from_pem_slice(&self.key.bytes)
            .map_err(|_| self.key.error(advice::of_key_file(&self.key.bytes)))?;
        let key = provider()
            .key_provider
            .load_private_key(key)
            .map_err(|_| self.key.error(advice::UNSUPPORTED_KEY))?;
        let certified_key = Certificate::from_der(&chain[0])
            .and_then(|parsed| parsed.tbs_certificate().subject_public_key_info().to_der());
        let own_key = key.public_key().map(|public| public.to_vec());
        let pair = CertifiedKey::new(chain, key);
        // Each of the two parsers reads some certificates that the other does not.
        if pair.keys_match().is_err() && certified_key.ok() != own_key {
            let certificate = &self.certificate.path;
            return Err(self.key.error(format_args!(
                "this is not the key of the first certificate in {certificate}"
            )));
        }
        Ok(Arc::new(pair.into()))
    }

    /// Checks only the server's own certificate. Clients may not need an expired one further up the
    /// chain.
    fn check_dates(&self, now_ms: u64) -> Result<(), SettingError> {
        check_dates(&self.certificate.certificates()?[0], now_ms)
            .map_err(|why| self.certificate.error(why))
    }
}

/// Checks that a certificate is valid at this Unix time. Malformed ones pass, as rustls has the
/// better error.
///
/// # Errors
/// The date that is violated.
pub fn check_dates(certificate: &CertificateDer<'_>, now_ms: u64) -> Result<(), SettingError> {
    let Ok(parsed) = Certificate::from_der(certificate) else {
        return Ok(());
    };
    let validity = parsed.tbs_certificate().validity();
    let start = validity.not_before;
    let end = validity.not_after;
    let now = now_ms / 1000;
    if end.to_unix_duration().as_secs() < now {
        Err(SettingError(format!(
            "the certificate expired at {end}; renew it"
        )))
    } else if start.to_unix_duration().as_secs() > now + CLOCK_SKEW_SECONDS {
        Err(SettingError(format!(
            "the certificate is not valid before {start}; check this machine's clock"
        )))
    } else {
        Ok(())
    }
}

/// The contents of the files. A change of them shows as inequality.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsFiles {
    own: Identity,
    external: Identity,
    /// The certificate that this program presents when it connects to another server.
    client: Identity,
    authorities: PemFile,
    client_auth: ClientAuth,
    versions: TlsVersions,
    pub overrides: TlsOverrides,
}

/// The settings for connections to other servers that only the flags of a subcommand have.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TlsOverrides {
    /// Whether the server's certificate is not checked, as `--insecure` asks.
    pub trusts_any_server: bool,
    /// The folder of `--cacertdir`, with further CAs.
    pub authority_dir: Option<PathBuf>,
    /// The name of `--sni`, which replaces the host in the handshake.
    pub server_name: Option<String>,
}

impl std::fmt::Debug for TlsFiles {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.own.certificate.path)
    }
}

/// The end of the validity of a certificate in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The parameter with its file.
    pub parameter: &'static str,
    /// Unix time.
    pub at_ms: u64,
}

/// The configurations of a server. Each is present only if its parameters ask for it.
pub struct TlsConfigs {
    pub files: TlsFiles,
    /// One for each file with certificates.
    pub expiries: Vec<Expiry>,
    /// For `tls-port`, and with `tls-cluster` for the other client ports.
    pub server: Option<Arc<ServerConfig>>,
    /// For `cluster-external-port`, if that has a certificate of its own.
    pub external: Option<Arc<ServerConfig>>,
    /// For the HTTP port. It admits clients without a certificate, as probes have none.
    pub metrics: Option<Arc<ServerConfig>>,
}

impl TlsConfigs {
    /// Reads the files at this Unix time; `None` if no port uses TLS.
    ///
    /// # Errors
    /// One line with the parameter at fault.
    pub fn load(config: &Config, now_ms: u64) -> Result<Option<Arc<Self>>, SettingError> {
        if !config.uses_tls() {
            return Ok(None);
        }
        let files = TlsFiles::read(config)?;
        let auth = config.tls_auth_clients;
        let server = |is_wanted: bool, identity: &Identity, auth| {
            let load = || {
                identity
                    .check_dates(now_ms)
                    .and_then(|()| files.server_config(identity, auth))
            };
            is_wanted.then(load).transpose()
        };
        let probe_auth = if auth == ClientAuth::No {
            auth
        } else {
            ClientAuth::Optional
        };
        let configs = Self {
            server: server(config.tls_port != 0, &files.own, auth)?,
            external: server(
                !config.tls_external_cert_file.is_empty(),
                &files.external,
                auth,
            )?,
            metrics: server(config.tls_metrics, &files.own, probe_auth)?,
            expiries: files.expiries(),
            files,
        };
        configs.files.check_authorities(now_ms)?;
        Ok(Some(Arc::new(configs)))
    }
}

impl TlsFiles {
    /// # Errors
    /// One line with the parameter whose file is unreadable.
    pub fn read(config: &Config) -> Result<Self, SettingError> {
        Ok(Self {
            own: Identity::read(
                ["tls-cert-file", "tls-key-file"],
                &config.tls_cert_file,
                &config.tls_key_file,
            )?,
            external: Identity::read(
                ["tls-external-cert-file", "tls-external-key-file"],
                &config.tls_external_cert_file,
                &config.tls_external_key_file,
            )?,
            client: Identity::read(
                ["tls-client-cert-file", "tls-client-key-file"],
                &config.tls_client_cert_file,
                &config.tls_client_key_file,
            )?,
            authorities: PemFile::read("tls-ca-cert-file", &config.tls_ca_cert_file)?,
            client_auth: config.tls_auth_clients,
            versions: config.tls_protocols,
            overrides: TlsOverrides::default(),
        })
    }

    /// The certificates of `tls-ca-cert-file`; none if it is not set.
    ///
    /// # Errors
    /// One line with the parameter at fault, as for [`Self::present_certificate`].
    pub fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, SettingError> {
        if self.authorities.path.is_empty() {
            Ok(Vec::new())
        } else {
            self.authorities.certificates()
        }
    }

    /// Whether clients must present a certificate.
    pub fn requires_certificate(&self) -> bool {
        self.client_auth == ClientAuth::Yes
    }

    /// The dates that the next load would check: that of each chain's first certificate, and that
    /// of the last CA.
    fn expiries(&self) -> Vec<Expiry> {
        let mut expiries = Vec::new();
        for file in [&self.own.certificate, &self.external.certificate] {
            expiries.extend(file.expiries().next());
        }
        if self.client_auth != ClientAuth::No {
            expiries.extend(
                self.authorities
                    .expiries()
                    .max_by_key(|expiry| expiry.at_ms),
            );
        }
        expiries
    }

    /// Checks that at least one CA is within its validity period, because rustls ignores these
    /// dates.
    fn check_authorities(&self, now_ms: u64) -> Result<(), SettingError> {
        if self.authorities.path.is_empty() || self.client_auth == ClientAuth::No {
            return Ok(());
        }
        let roots = self.authorities.certificates()?;
        let dates = roots
            .iter()
            .map(|root| check_dates(root, now_ms))
            .reduce(Result::or);
        dates
            .transpose()
            .map(drop)
            .map_err(|why| self.authorities.error(why))
    }

    fn client_verifier(
        &self,
        auth: ClientAuth,
    ) -> Result<Arc<dyn ClientCertVerifier>, SettingError> {
        if auth == ClientAuth::No {
            return Ok(WebPkiClientVerifier::no_client_auth());
        }
        let file = &self.authorities;
        let trusted = file.certificates()?;
        let mut roots = RootCertStore::empty();
        for root in &trusted {
            roots.add(root.clone()).map_err(|why| file.error(why))?;
        }
        let required = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
        let builder = if auth == ClientAuth::Optional {
            required.allow_unauthenticated()
        } else {
            required
        };
        Ok(Arc::new(ClientVerifier {
            signed: builder.build().map_err(|why| file.error(why))?,
            trusted,
        }))
    }

    fn server_config(
        &self,
        identity: &Identity,
        auth: ClientAuth,
    ) -> Result<Arc<ServerConfig>, SettingError> {
        let resolver = identity.resolver()?;
        let mut provider = Arc::unwrap_or_clone(provider());
        provider.kx_groups.insert(0, &X25519MlKem768);

        let builder = ServerConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&self.versions());
        let builder = builder.map_err(|why| SettingError(why.to_string()))?;
        Ok(Arc::new(
            builder
                .with_client_cert_verifier(self.client_verifier(auth)?)
                .with_cert_resolver(resolver),
        ))
    }

    /// The versions of `tls-protocols`.
    pub fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        match self.versions {
            TlsVersions::Both => vec![&TLS13, &TLS12],
            TlsVersions::Only12 => vec![&TLS12],
            TlsVersions::Only13 => vec![&TLS13],
        }
    }

    /// Completes the configuration of a client with the certificate, if there is one.
    ///
    /// # Errors
    /// One line with the parameter at fault.
    pub fn present_certificate(
        &self,
        builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    ) -> Result<Arc<ClientConfig>, SettingError> {
        let identity = [&self.client, &self.own]
            .into_iter()
            .find(|known| !known.certificate.path.is_empty());
        Ok(Arc::new(match identity {
            Some(identity) => builder.with_client_cert_resolver(identity.resolver()?),
            None => builder.with_no_client_auth(),
        }))
    }
}
