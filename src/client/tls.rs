//! TLS to other servers: the source of an import, and the server of a subcommand.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::config::tls::{self, TlsFiles, check_dates, provider};

/// The authorities that a connection trusts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trust {
    /// Those of `tls-ca-cert-file`.
    Private,
    /// Also those of the system.
    Public,
}

/// The configuration for a connection. It presents the certificate of `files`, if they have one.
///
/// # Errors
/// One line with the parameter at fault.
pub(super) fn config(files: Option<&TlsFiles>, trust: Trust) -> anyhow::Result<Arc<ClientConfig>> {
    let verifier = ServerVerifier {
        trusts_any: files.is_some_and(|files| files.trusts_any_server),
        private: files.map(TlsFiles::authorities).transpose()?.unwrap_or_default(),
        public: if trust == Trust::Public {
            rustls_native_certs::load_native_certs().certs
        } else {
            Vec::new()
        },
        algorithms: provider().signature_verification_algorithms,
    };
    let versions = files.map_or_else(|| rustls::DEFAULT_VERSIONS.to_vec(), TlsFiles::versions);
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&versions)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match files {
        Some(files) => files.present_certificate(builder)?,
        None => Arc::new(builder.with_no_client_auth()),
    })
}

/// The next step after a failed handshake or read, with a leading separator; empty if certificates are not the cause.
pub(super) fn advice(error: &io::Error) -> String {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if let Some(advice) = cause.and_then(tls::advice::of_handshake) {
        return format!("; {advice}");
    }
    String::from(match cause {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "; name the server's CA or its self-signed certificate in tls-ca-cert-file (LARDER_TLS_CA_CERT_FILE), \
             or with --cacert after --tls"
        }
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            "; name a client certificate in tls-cert-file and tls-key-file (LARDER_TLS_CERT_FILE, LARDER_TLS_KEY_FILE), \
             or with --cert and --key after --tls"
        }
        _ => "",
    })
}

/// Accepts a certificate that is itself trusted, that a private CA has signed, or that a public CA has signed for the
/// server's name.
#[derive(Debug)]
struct ServerVerifier {
    trusts_any: bool,
    /// The certificates of `tls-ca-cert-file`. As in Redis, those that they sign need no name.
    private: Vec<CertificateDer<'static>>,
    /// The certificates of the system, or of `SSL_CERT_FILE`.
    public: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.trusts_any {
            return Ok(ServerCertVerified::assertion());
        }
        // `openssl req -x509` marks a self-signed certificate as a CA, which rustls would reject for a server.
        if self.private.iter().chain(&self.public).any(|trusted| trusted == certificate) {
            let dates = check_dates(certificate, now.as_secs() * 1000);
            dates.map_err(|why| rustls::Error::General(why.to_string()))?;
            return Ok(ServerCertVerified::assertion());
        }
        let parsed = ParsedCertificate::try_from(certificate)?;
        let verify = |authorities: &[CertificateDer<'static>]| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(authorities.iter().cloned());
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &roots,
                intermediates,
                now,
                self.algorithms.all,
            )
        };
        if let Err(why) = verify(&self.private) {
            // A private CA that has signed the certificate has the more useful error.
            verify(&self.public).map_err(|_| why)?;
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
