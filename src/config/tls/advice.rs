//! The cause and the cure for certificates that OpenSSL, and so Redis, takes, and rustls does not.

use rustls::{CertificateError, Error, PeerMisbehaved};

/// For a private key that rustls cannot use. No command converts such a key.
pub(super) const UNSUPPORTED_KEY: &str = "the key is not one of RSA (2048 to 4096 bits), P-256, P-384 or Ed25519; make one \
    with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out new.key`, and have its certificate issued";

/// The reason why a file has no usable private key, with the command that converts it.
pub(super) fn of_key_file(bytes: &[u8]) -> &'static str {
    if memchr::memmem::find(bytes, b"ENCRYPTED").is_some() {
        "the key has a passphrase; remove it with `openssl pkey -in KEY -out unencrypted.key`"
    } else {
        "the file has no private key in PEM format; convert DER with `openssl pkey -inform der -in KEY -out key.pem`, \
         or PKCS#12 with `openssl pkcs12 -in FILE -noenc -out both.pem`"
    }
}

/// For a file without a certificate.
pub(super) const NO_CERTIFICATE: &str = "the file has no certificate in PEM format; convert DER with \
    `openssl x509 -inform der -in FILE -out cert.pem`, or PKCS#12 with `openssl pkcs12 -in FILE -noenc -out both.pem`";

/// The cause of a failed handshake with its cure, if the other side's certificate or name is of a
/// kind that rustls does not take.
pub fn of_handshake(error: &Error) -> Option<&'static str> {
    Some(match error {
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => {
            "its certificate has a signature that is not supported, such as ECDSA with SHA-512, PSS with a long salt, \
             or one of a P-521 key; sign it again with `openssl x509 -req -sha256 -copy_extensions copy`, by a CA with \
             an RSA, P-256, P-384 or Ed25519 key"
        }
        // rustls has no variants for these errors of webpki.
        Error::InvalidCertificate(CertificateError::Other(cause)) => {
            match cause.to_string().as_str() {
                "UnsupportedCertVersion" => {
                    "its certificate has X.509 version 1; sign it again with \
                 `openssl x509 -req -extfile <(echo basicConstraints=CA:FALSE)`"
                }
                "CaUsedAsEndEntity" => {
                    "its certificate is that of a CA; add it to tls-ca-cert-file, or make one with \
                 `openssl req -addext basicConstraints=CA:FALSE`"
                }
                _ => return None,
            }
        }
        Error::InvalidCertificate(CertificateError::InvalidPurposeContext { .. }) => {
            "its certificate is not for this use; issue one with \
             `openssl req -addext extendedKeyUsage=serverAuth,clientAuth`"
        }
        Error::NoCertificatesPresented => {
            "it has presented no certificate, as a client also does whose key is P-521 or Ed448; give it one with an \
             RSA, P-256, P-384 or Ed25519 key, or set tls-auth-clients to no"
        }
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "its server name (SNI) is not a host name; let it send the name without a port, as in `redis-cli --sni HOST`"
        }
        _ => return None,
    })
}
