//! Certificates: reads the files of the `tls-` parameters, and makes the configurations of rustls from them.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

use crate::config::param::ValueKind;
use crate::config::types::Value;
use crate::config::{Config, file};

/// Value of `tls-auth-clients`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    #[default]
    Yes,
    No,
    Optional,
}

const CLIENT_AUTH_NAMES: [(ClientAuth, &str); 3] =
    [(ClientAuth::Yes, "yes"), (ClientAuth::No, "no"), (ClientAuth::Optional, "optional")];

impl Value for ClientAuth {
    fn assign(&mut self, _: &ValueKind, text: &str) -> Result<(), String> {
        let found = CLIENT_AUTH_NAMES.iter().find(|(_, name)| text.eq_ignore_ascii_case(name));
        *self = found.ok_or("argument(s) must be one of the following: no, yes, optional")?.0;
        Ok(())
    }

    fn print(&self, _: &ValueKind) -> String {
        CLIENT_AUTH_NAMES[*self as usize].1.to_owned()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("`yes`, `no`, `optional`")
    }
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
    fn read(parameter: &'static str, path: &str) -> Result<Self, String> {
        let text = if path.is_empty() { Ok(String::new()) } else { file::contents(Path::new(path)) };
        Ok(Self {
            parameter,
            path: path.to_owned(),
            text: text.map_err(|why| format!("{parameter}: {why}"))?,
        })
    }

    fn error(&self, why: impl std::fmt::Display) -> String {
        match self.path.as_str() {
            "" => format!("{}: required for these TLS settings", self.parameter),
            path => format!("{}: {path}: {why}", self.parameter),
        }
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.text.as_bytes()).collect();
        let found = Some(parsed.map_err(|why| self.error(why))?).filter(|found| !found.is_empty());
        found.ok_or_else(|| self.error("the file has no certificate in PEM format"))
    }
}

/// The contents of the three files. A change of them shows as inequality.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsFiles {
    certificate: PemFile,
    key: PemFile,
    authorities: PemFile,
    client_auth: ClientAuth,
}

impl std::fmt::Debug for TlsFiles {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.certificate.path)
    }
}

/// The configurations of a server.
pub struct TlsConfigs {
    pub files: TlsFiles,
    pub server: Arc<ServerConfig>,
    /// For connections to other nodes; present with `tls-cluster`.
    pub client: Option<Arc<ClientConfig>>,
}

impl TlsConfigs {
    /// Reads the files; `None` without `tls-port`.
    ///
    /// # Errors
    /// One line with the parameter at fault.
    pub fn load(config: &Config) -> Result<Option<Arc<Self>>, String> {
        if config.tls_port == 0 {
            return Ok(None);
        }
        let files = TlsFiles::read(config)?;
        let client = config.tls_cluster.then(|| files.client_config()).transpose()?;
        Ok(Some(Arc::new(Self { server: files.server_config()?, client, files })))
    }
}

impl TlsFiles {
    /// # Errors
    /// One line with the parameter whose file is unreadable.
    pub fn read(config: &Config) -> Result<Self, String> {
        Ok(Self {
            certificate: PemFile::read("tls-cert-file", &config.tls_cert_file)?,
            key: PemFile::read("tls-key-file", &config.tls_key_file)?,
            authorities: PemFile::read("tls-ca-cert-file", &config.tls_ca_cert_file)?,
            client_auth: config.tls_auth_clients,
        })
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, String> {
        PrivateKeyDer::from_pem_slice(self.key.text.as_bytes())
            .map_err(|_| self.key.error("the file has no private key in PEM format without a passphrase"))
    }

    fn unusable_key(&self, why: rustls::Error) -> String {
        self.key.error(format_args!("the key cannot be used with {}: {why}", self.certificate.path))
    }

    fn roots(&self) -> Result<RootCertStore, String> {
        let (mut roots, file) = (RootCertStore::empty(), &self.authorities);
        file.certificates()?
            .into_iter()
            .try_for_each(|root| roots.add(root))
            .map_err(|why| file.error(why))?;
        Ok(roots)
    }

    fn server_config(&self) -> Result<Arc<ServerConfig>, String> {
        let (chain, key) = (self.certificate.certificates()?, self.private_key()?);
        let verifier = if self.client_auth == ClientAuth::No {
            WebPkiClientVerifier::no_client_auth()
        } else {
            let required = WebPkiClientVerifier::builder_with_provider(Arc::new(self.roots()?), provider());
            let is_optional = self.client_auth == ClientAuth::Optional;
            let builder = if is_optional { required.allow_unauthenticated() } else { required };
            builder.build().map_err(|why| self.authorities.error(why))?
        };
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.map_err(|why| why.to_string())?.with_client_cert_verifier(verifier);
        builder.with_single_cert(chain, key).map(Arc::new).map_err(|why| self.unusable_key(why))
    }

    /// The configuration for connections to nodes. It presents the certificate, if there is one.
    ///
    /// # Errors
    /// One line with the parameter at fault.
    pub fn client_config(&self) -> Result<Arc<ClientConfig>, String> {
        let verifier = Arc::new(NodeVerifier { roots: self.roots()?, provider: provider() });
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder =
            builder.map_err(|why| why.to_string())?.dangerous().with_custom_certificate_verifier(verifier);
        if self.certificate.path.is_empty() {
            return Ok(Arc::new(builder.with_no_client_auth()));
        }
        let config = builder.with_client_auth_cert(self.certificate.certificates()?, self.private_key()?);
        config.map(Arc::new).map_err(|why| self.unusable_key(why))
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
        let (parsed, algorithms) =
            (ParsedCertificate::try_from(certificate)?, self.provider.signature_verification_algorithms);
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
