//! Certificates: reads the files of the `tls-` parameters, and makes the configurations of rustls from them.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use crate::config::choices::ClientAuth;
use crate::config::error::SettingError;
use crate::config::{Config, file};

/// The clock of a certificate's issuer may be ahead by this much.
const CLOCK_SKEW_SECONDS: u64 = 60;
/// The log and the checks warn of a certificate that expires within this time: 14 days.
pub const EXPIRY_WARNING_MS: u64 = 14 * 24 * 3600 * 1000;

/// The common name of a certificate's subject, if it has one.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let name = Certificate::from_der(certificate).ok()?.tbs_certificate().subject().common_name();
    name.ok()?.map(String::from)
}

/// The algorithms of all connections.
pub fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "ring lacks post-quantum key exchange, but aws-lc adds minutes to each build"
    )]
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A PEM file with its parameter. Path and text are empty if the parameter is.
#[derive(Clone, PartialEq, Eq)]
struct PemFile {
    parameter: &'static str,
    path: String,
    text: String,
}

impl PemFile {
    fn read(parameter: &'static str, path: &str) -> Result<Self, SettingError> {
        let text = if path.is_empty() { Ok(String::new()) } else { file::contents(Path::new(path)) };
        Ok(Self { parameter, path: path.to_owned(), text: text.map_err(|error| error.at(parameter))? })
    }

    fn error(&self, why: impl std::fmt::Display) -> SettingError {
        SettingError(match self.path.as_str() {
            "" => format!("{}: required for these TLS settings", self.parameter),
            path => format!("{}: {path}: {why}", self.parameter),
        })
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, SettingError> {
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.text.as_bytes()).collect();
        let found = Some(parsed.map_err(|why| self.error(why))?).filter(|found| !found.is_empty());
        found.ok_or_else(|| self.error("the file has no certificate in PEM format"))
    }

    /// One for each well-formed certificate, in the order of the file.
    fn expiries(&self) -> Vec<Expiry> {
        let mut expiries = Vec::new();
        for certificate in self.certificates().unwrap_or_default() {
            if let Ok(parsed) = Certificate::from_der(&certificate) {
                let end = parsed.tbs_certificate().validity().not_after.to_unix_duration();
                expiries.push(Expiry { parameter: self.parameter, at_ms: end.as_secs() * 1000 });
            }
        }
        expiries
    }
}

/// A certificate chain with its private key.
#[derive(Clone, PartialEq, Eq)]
struct Identity {
    certificate: PemFile,
    key: PemFile,
}

impl Identity {
    fn private_key(&self) -> Result<PrivateKeyDer<'static>, SettingError> {
        PrivateKeyDer::from_pem_slice(self.key.text.as_bytes())
            .map_err(|_| self.key.error("the file has no private key in PEM format without a passphrase"))
    }

    fn unusable_key(&self, why: rustls::Error) -> SettingError {
        self.key.error(format_args!("the key cannot be used with {}: {why}", self.certificate.path))
    }

    /// Checks only the server's own certificate. Clients may not need an expired one further up the chain.
    fn check_dates(&self, now_ms: u64) -> Result<(), SettingError> {
        check_dates(&self.certificate.certificates()?[0], now_ms).map_err(|why| self.certificate.error(why))
    }
}

/// Checks that a certificate is valid at this Unix time. Malformed ones pass, as rustls has the better error.
///
/// # Errors
/// The date that is violated.
pub fn check_dates(certificate: &CertificateDer<'_>, now_ms: u64) -> Result<(), SettingError> {
    let Ok(parsed) = Certificate::from_der(certificate) else { return Ok(()) };
    let validity = parsed.tbs_certificate().validity();
    let start = validity.not_before;
    let end = validity.not_after;
    let now = now_ms / 1000;
    if end.to_unix_duration().as_secs() < now {
        Err(SettingError(format!("the certificate expired at {end}; renew it")))
    } else if start.to_unix_duration().as_secs() > now + CLOCK_SKEW_SECONDS {
        Err(SettingError(format!("the certificate is not valid before {start}; check this machine's clock")))
    } else {
        Ok(())
    }
}

/// The contents of the files. A change of them shows as inequality.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsFiles {
    own: Identity,
    external: Identity,
    authorities: PemFile,
    client_auth: ClientAuth,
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
            let load = || identity.check_dates(now_ms).and_then(|()| files.server_config(identity, auth));
            is_wanted.then(load).transpose()
        };
        let probe_auth = if auth == ClientAuth::No { auth } else { ClientAuth::Optional };
        let configs = Self {
            server: server(config.tls_port != 0, &files.own, auth)?,
            external: server(!config.tls_external_cert_file.is_empty(), &files.external, auth)?,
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
            own: Identity {
                certificate: PemFile::read("tls-cert-file", &config.tls_cert_file)?,
                key: PemFile::read("tls-key-file", &config.tls_key_file)?,
            },
            external: Identity {
                certificate: PemFile::read("tls-external-cert-file", &config.tls_external_cert_file)?,
                key: PemFile::read("tls-external-key-file", &config.tls_external_key_file)?,
            },
            authorities: PemFile::read("tls-ca-cert-file", &config.tls_ca_cert_file)?,
            client_auth: config.tls_auth_clients,
        })
    }

    /// The certificates of `tls-ca-cert-file`; none if it is not set.
    ///
    /// # Errors
    /// One line with the parameter at fault, as for [`Self::present_certificate`].
    pub fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, SettingError> {
        if self.authorities.path.is_empty() { Ok(Vec::new()) } else { self.authorities.certificates() }
    }

    /// Whether clients must present a certificate.
    pub fn requires_certificate(&self) -> bool {
        self.client_auth == ClientAuth::Yes
    }

    /// The dates that the next load would check: that of each chain's first certificate, and that of the last CA.
    fn expiries(&self) -> Vec<Expiry> {
        let mut expiries = Vec::new();
        for file in [&self.own.certificate, &self.external.certificate] {
            expiries.extend(file.expiries().first());
        }
        if self.client_auth != ClientAuth::No {
            expiries.extend(self.authorities.expiries().into_iter().max_by_key(|expiry| expiry.at_ms));
        }
        expiries
    }

    /// Checks that at least one CA is within its validity period, because rustls ignores these dates.
    fn check_authorities(&self, now_ms: u64) -> Result<(), SettingError> {
        if self.authorities.path.is_empty() || self.client_auth == ClientAuth::No {
            return Ok(());
        }
        let roots = self.authorities.certificates()?;
        let dates = roots.iter().map(|root| check_dates(root, now_ms)).reduce(Result::or);
        dates.transpose().map(drop).map_err(|why| self.authorities.error(why))
    }

    fn node_verifier(&self) -> Result<NodeVerifier, SettingError> {
        Ok(NodeVerifier { roots: self.roots()?, provider: provider() })
    }

    fn roots(&self) -> Result<RootCertStore, SettingError> {
        let mut roots = RootCertStore::empty();
        let file = &self.authorities;
        for root in file.certificates()? {
            roots.add(root).map_err(|why| file.error(why))?;
        }
        Ok(roots)
    }

    fn server_config(
        &self,
        identity: &Identity,
        auth: ClientAuth,
    ) -> Result<Arc<ServerConfig>, SettingError> {
        let chain = identity.certificate.certificates()?;
        let key = identity.private_key()?;
        let verifier = if auth == ClientAuth::No {
            WebPkiClientVerifier::no_client_auth()
        } else {
            let required = WebPkiClientVerifier::builder_with_provider(Arc::new(self.roots()?), provider());
            let is_optional = auth == ClientAuth::Optional;
            let builder = if is_optional { required.allow_unauthenticated() } else { required };
            builder.build().map_err(|why| self.authorities.error(why))?
        };
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder =
            builder.map_err(|why| SettingError(why.to_string()))?.with_client_cert_verifier(verifier);
        builder.with_single_cert(chain, key).map(Arc::new).map_err(|why| identity.unusable_key(why))
    }

    /// The configuration for connections to nodes. It presents the certificate, if there is one.
    ///
    /// # Errors
    /// One line with the parameter at fault.
    pub fn client_config(&self) -> Result<Arc<ClientConfig>, SettingError> {
        let verifier = Arc::new(self.node_verifier()?);
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder
            .map_err(|why| SettingError(why.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        self.present_certificate(builder)
    }

    /// Completes the configuration of a client with the certificate, if there is one.
    ///
    /// # Errors
    /// One line with the parameter at fault.
    pub fn present_certificate(
        &self,
        builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    ) -> Result<Arc<ClientConfig>, SettingError> {
        if self.own.certificate.path.is_empty() {
            return Ok(Arc::new(builder.with_no_client_auth()));
        }
        let config =
            builder.with_client_auth_cert(self.own.certificate.certificates()?, self.own.private_key()?);
        config.map(Arc::new).map_err(|why| self.own.unusable_key(why))
    }
}

/// Accepts any valid server certificate signed by a trusted CA, as Redis does between nodes. It skips hostname
/// verification, because the addresses of nodes change.
#[derive(Debug)]
struct NodeVerifier {
    roots: RootCertStore,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms.all)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
