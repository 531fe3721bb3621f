//! TLS to other servers: the primary of REPLICAOF, the source of an import, and the server of a
//! subcommand.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use anyhow::{anyhow, ensure};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore,
    SignatureScheme, StreamOwned,
};

use larder_config::tls::{self, TlsFiles, check_dates, provider};

/// The CAs that a connection trusts.
#[derive(Debug)]
struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    /// Public CAs sign for any applicant, so the server's certificate must have its name. As in
    /// Redis, a certificate of a named CA needs none.
    are_public: bool,
}

/// Decides which CAs all connections to other servers trust: the named ones, and those of the
/// system only if none is named. Otherwise a public certificate would be enough to get a password
/// that is meant for a private network.
fn authorities(files: Option<&TlsFiles>) -> anyhow::Result<Authorities> {
    let mut named = files.map_or(Ok(Vec::new()), TlsFiles::authorities)?;
    if let Some(dir) = files.and_then(|files| files.overrides.authority_dir.as_deref()) {
        named.extend(rustls_native_certs::load_certs_from_paths(None, Some(dir)).certs);
        ensure!(
            !named.is_empty(),
            "--cacertdir: {} has no readable certificate",
            dir.display()
        );
    }
    let are_public = named.is_empty();
    let certificates = if are_public {
        rustls_native_certs::load_native_certs().certs
    } else {
        named
    };
    Ok(Authorities {
        certificates,
        are_public,
    })
}

/// A session with `host` before its handshake. It presents the certificate of `files`, if they have
/// one.
///
/// # Errors
/// One line with the parameter at fault.
pub(super) fn session(host: &str, files: Option<&TlsFiles>) -> anyhow::Result<ClientConnection> {
    let name = files
        .and_then(|files| files.overrides.server_name.as_deref())
        .unwrap_or(host);
    let server_name = ServerName::try_from(name.to_owned()).map_err(|_| {
        anyhow!("'{name}' is no name for TLS; give --sni a host name without a port")
    })?;
    Ok(ClientConnection::new(config(files)?, server_name)?)
}

fn config(files: Option<&TlsFiles>) -> anyhow::Result<Arc<ClientConfig>> {
    let verifier = ServerVerifier {
        trusts_any: files.is_some_and(|files| files.overrides.trusts_any_server),
        authorities: authorities(files)?,
        algorithms: provider().signature_verification_algorithms,
    };
    let versions = files.map_or_else(|| rustls::DEFAULT_VERSIONS.to_vec(), TlsFiles::versions);
    let builder =
        ClientConfig::builder_with_provider(provider()).with_protocol_versions(&versions)?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match files {
        Some(files) => files.present_certificate(builder)?,
        None => Arc::new(builder.with_no_client_auth()),
    })
}

/// The next step after a failed handshake or read, with a leading separator; empty if certificates
/// are not the cause.
pub(super) fn advice(error: &io::Error) -> String {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if let Some(advice) = cause.and_then(tls::advice::of_handshake) {
        return format!("; {advice}");
    }
    String::from(match cause {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "; name the server's CA or its self-signed certificate in tls-ca-cert-file (LARDER_TLS_CA_CERT_FILE), \
             with --cacert after --tls, or with --source-cacert for the source of an import"
        }
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            "; name a client certificate in tls-cert-file and tls-key-file (LARDER_TLS_CERT_FILE, LARDER_TLS_KEY_FILE), \
             or with --cert and --key after --tls"
        }
        _ => "",
    })
}

/// A socket with a TLS session whose handshake is complete.
pub(super) struct TlsSocket(pub StreamOwned<ClientConnection, TcpStream>);

impl Read for TlsSocket {
    /// rustls's own method writes pending bytes first. It would hold back replies while the server
    /// does not read.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let StreamOwned { conn, sock } = &mut self.0;
        loop {
            match conn.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            conn.read_tls(sock)?;
            conn.process_new_packets()
                .map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
        }
    }
}

impl AsFd for TlsSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.sock.as_fd()
    }
}

impl Write for TlsSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Accepts a certificate that is itself trusted, or that a trusted CA has signed.
#[derive(Debug)]
struct ServerVerifier {
    trusts_any: bool,
    authorities: Authorities,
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
        // `openssl req -x509` marks a self-signed certificate as a CA, which rustls would reject
        // for a server.
        if self
            .authorities
            .certificates
            .iter()
            .any(|trusted| trusted == certificate)
        {
            let dates = check_dates(certificate, now.as_secs() * 1000);
            dates.map_err(|why| rustls::Error::General(why.to_string()))?;
            return Ok(ServerCertVerified::assertion());
        }
        let parsed = ParsedCertificate::try_from(certificate)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.authorities.certificates.iter().cloned());
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        if self.authorities.are_public {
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
