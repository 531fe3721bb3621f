//! Fuzz target: the first bytes of a TLS client, and certificates. Neither may panic, and no input
//! ends a handshake.

use std::fs;
use std::sync::{Arc, LazyLock};

use larder::config::Config;
use larder::config::tls::{TlsConfigs, common_name};
use rustls::{ServerConfig, ServerConnection};

/// A time at which the certificate is valid.
const NOW_MS: u64 = 1_798_243_200_000;

/// A self-signed certificate with its key, for this target only.
const IDENTITY: &str = include_str!("../seeds/tls/identity.pem");

static SERVER: LazyLock<Arc<ServerConfig>> = LazyLock::new(|| {
    let path = std::env::temp_dir().join(format!("larder-fuzz-{}.pem", std::process::id()));
    fs::write(&path, IDENTITY).expect("a file");
    let [tls_cert_file, tls_key_file, tls_ca_cert_file] =
        [(); 3].map(|()| path.display().to_string());
    let loaded = TlsConfigs::load(
        &Config {
            tls_port: 1,
            tls_cert_file,
            tls_key_file,
            tls_ca_cert_file,
            ..Config::default()
        },
        NOW_MS,
    );
    fs::remove_file(path).expect("a file");
    loaded
        .expect("valid files")
        .and_then(|tls| tls.server.clone())
        .expect("a configuration")
});

pub fn run(mut input: &[u8]) {
    common_name(&input.into());
    let mut session = ServerConnection::new(Arc::clone(&SERVER)).expect("a session");
    while session.read_tls(&mut input).is_ok_and(|read| read > 0)
        && session.process_new_packets().is_ok()
    {
        assert!(session.is_handshaking());
    }
}
