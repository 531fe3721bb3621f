//! Certificates that Redis takes. Each works, or a message names the cause and the command for a
//! usable one.

use std::fs;
use std::process::Command;

use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tool::{self, Finished};
use tempfile::TempDir;

use crate::security::refused_start;

/// Makes `NAME.pem` with a certificate and its key: `issue NAME CURVE [flags of openssl x509]`.
const PREAMBLE: &str = r#"
set -e
new_key() { echo "-newkey ec -pkeyopt ec_paramgen_curve:$1 -nodes"; }
openssl req -x509 $(new_key P-256) -subj /CN=authority -keyout ca.key -out ca.cert
cat ca.cert ca.key > ca.pem
echo basicConstraints=CA:FALSE > leaf
echo extendedKeyUsage=serverAuth > for-servers
issue() {
    openssl req $(new_key $2) -subj /CN=localhost -keyout $1.key -out request
    name=$1; shift 2
    openssl x509 -req -in request -CA ca.cert -CAkey ca.key -out $name.cert "$@"
    cat $name.cert $name.key > $name.pem
}
issue good P-256 -extfile leaf
"#;

/// A folder with a CA and the certificates that a script issues.
struct Folder(TempDir);

impl Folder {
    fn new(script: &str) -> Option<Self> {
        if !tool::is_installed("openssl", &["version"])
            || !tool::is_installed("redis-cli", &["--version"])
        {
            return None;
        }
        let folder = Self(TempDir::new().expect("a folder"));
        let made = tool::run(
            Command::new("sh")
                .args(["-c", &format!("{PREAMBLE}{script}")])
                .current_dir(&folder.0),
            b"",
        );
        assert!(made.status.success(), "{}", made.all());
        Some(folder)
    }

    fn flags(&self, port: u16, file: &str) -> Vec<String> {
        let dir = self.0.path().display();
        let line = format!(
            "--tls-port {port} --tls-ca-cert-file {dir}/ca.cert --tls-cert-file {dir}/{file} --tls-key-file {dir}/{file}"
        );
        line.split(' ').map(str::to_owned).collect()
    }

    /// Starts a server with the certificate and the key in `file`. Returns its TLS port, too.
    fn start(&self, file: &str, more: &[&str]) -> (Server, u16) {
        let port = reserve_port();
        let flags = self.flags(port, file);
        (
            Server::start(&[&Vec::from_iter(flags.iter().map(String::as_str)), more].concat()),
            port,
        )
    }

    /// Runs a client whose command line is `line`, and sends PING.
    fn ping(&self, line: &str, port: u16) -> Finished {
        let mut words = line.split(' ');
        let program = words
            .next()
            .expect("a program")
            .replace("larder", larder_path());
        let mut command = Command::new(program);
        tool::run(
            command
                .args(words)
                .args(["-p", &port.to_string(), "PING"])
                .current_dir(&self.0),
            b"",
        )
    }
}

fn with_certificate(program: &str, file: &str) -> String {
    format!("{program} --tls --cacert ca.cert --cert {file} --key {file}")
}

#[test]
fn unusual_certificates_of_a_server_work() {
    // OpenSSL 3.0 makes version 1 without extensions, as Redis's script for test certificates does.
    let Some(folder) = Folder::new(
        "issue old P-256\nprintf 'friendlyName: \\374\\n' | cat - good.pem > latin.pem",
    ) else {
        return;
    };
    for (server_file, client_file) in [
        ("ca.pem", "ca.pem"),
        ("old.pem", "good.pem"),
        ("latin.pem", "latin.pem"),
    ] {
        let (server, port) = folder.start(server_file, &[]);
        let reply = folder.ping(&with_certificate("redis-cli", client_file), port);
        assert_eq!(
            reply.stdout,
            "PONG\n",
            "{server_file}: {}{}",
            reply.all(),
            server.output()
        );
    }
}

#[test]
fn the_log_has_the_cure_for_a_client_that_cannot_connect() {
    let script = "issue long P-256 -extfile leaf -sha512\nissue server P-256 -extfile for-servers\n\
                  issue large P-521 -extfile leaf\n\
                  openssl req -x509 $(new_key P-256) -subj /CN=other -keyout other.key -out other.cert\n\
                  cat other.cert other.key > other.pem";
    let Some(folder) = Folder::new(script) else {
        return;
    };
    let (server, port) = folder.start("good.pem", &[]);
    for (client, cure) in [
        (
            with_certificate("redis-cli", "long.pem"),
            "openssl x509 -req -sha256",
        ),
        (
            with_certificate("redis-cli", "server.pem"),
            "extendedKeyUsage=serverAuth,clientAuth",
        ),
        (
            with_certificate("redis-cli", "large.pem"),
            "whose key is P-521",
        ),
        (
            with_certificate("redis-cli", "other.pem"),
            "add it to tls-ca-cert-file",
        ),
        (
            with_certificate("redis-cli --sni redis:6379", "good.pem"),
            "without a port",
        ),
    ] {
        for _ in 0..2 {
            assert_ne!(folder.ping(&client, port).stdout, "PONG\n", "{client}");
        }
        wait_until(&format!("the log has {cure:?}"), || {
            server.output().contains(cure)
        });
        assert_eq!(server.output().matches(cure).count(), 1);
    }
}

#[test]
fn the_error_of_an_unusable_file_has_the_command_that_converts_it() {
    let script = "issue large P-521 -extfile leaf\nopenssl x509 -in good.cert -outform der -out good.der\n\
                  openssl pkey -in good.key -aes128 -passout pass:word | cat good.cert - > locked.pem";
    let Some(folder) = Folder::new(script) else {
        return;
    };
    for (file, cure) in [
        ("large.pem", "openssl genpkey"),
        ("good.der", "openssl x509 -inform der"),
        ("locked.pem", "openssl pkey -in"),
    ] {
        let said = refused_start(&Vec::from_iter(
            folder.flags(1, file).iter().map(String::as_str),
        ));
        assert!(said.contains(file) && said.contains(cure), "{said}");
    }
}

#[test]
fn the_own_client_connects_with_tls_or_says_how() {
    let Some(folder) = Folder::new("issue server P-256 -extfile for-servers") else {
        return;
    };
    let (_server, port) = folder.start("server.pem", &["--tls-protocols", "TLSv1.3"]);
    let dir = folder.0.path().display();
    let settings = format!(
        "tls-port = {port}\ntls-ca-cert-file = '{dir}/ca.cert'\ntls-cert-file = '{dir}/server.pem'\n\
         tls-key-file = '{dir}/server.pem'\ntls-client-cert-file = '{dir}/good.pem'\ntls-client-key-file = '{dir}/good.pem'\n"
    );
    fs::write(folder.0.path().join("new.toml"), &settings).expect("a file");
    fs::write(
        folder.0.path().join("old.toml"),
        settings + "tls-protocols = 'TLSv1.2'\n",
    )
    .expect("a file");
    for (client, said) in [
        (with_certificate("larder cli", "good.pem").as_str(), "PONG"),
        (
            "larder cli --tls --insecure --cert good.pem --key good.pem",
            "PONG",
        ),
        ("larder cli --config new.toml", "PONG"),
        ("larder cli --config old.toml", "ProtocolVersion"),
        (
            "larder cli --tls --cert good.pem --key good.pem",
            "--cacert",
        ),
        ("larder cli --tls --cacert ca.cert", "--cert and --key"),
        ("larder cli", "this port uses TLS"),
    ] {
        let reply = folder.ping(client, port);
        assert!(reply.all().contains(said), "{client}: {}", reply.all());
    }
}
