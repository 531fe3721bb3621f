//! Certificates from `openssl`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use tempfile::TempDir;

use crate::files::write;
use crate::tool;

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// An authority, and a certificate of it for servers and clients.
pub struct Authority {
    pub dir: TempDir,
    /// Paths of the authority's certificate, of the other one, and of its key.
    pub files: [String; 3],
}

impl Authority {
    pub fn new() -> Option<Self> {
        if !tool::is_installed("openssl", &["version"])
            || !tool::is_installed("redis-cli", &["--version"])
        {
            return None;
        }
        let dir = TempDir::new().expect("a folder");
        let files = ["ca", "cert", "key"].map(|name| dir.path().join(name).display().to_string());
        let authority = Self { dir, files };
        authority.openssl(&format!(
            "req -x509 {NEW_KEY} -subj /CN=authority -addext keyUsage=keyCertSign -keyout ca.key -out ca"
        ));
        let issued = authority.issue("first", "node", 30);
        for (from, to) in issued.iter().zip(&authority.files[1..]) {
            fs::rename(from, to).expect("a file");
        }
        Some(authority)
    }

    pub fn openssl(&self, line: &str) {
        let made = tool::run(
            Command::new("openssl")
                .args(line.split(' '))
                .current_dir(&self.dir),
            b"",
        );
        assert!(made.status.success(), "{}", made.all());
    }

    /// Signs a certificate that ends after `days`. Returns the paths of `file.cert` and `file.key`.
    pub fn issue(&self, file: &str, name: &str, days: i32) -> [String; 2] {
        write(self.dir.path(), "extensions", "basicConstraints=CA:FALSE");
        self.openssl(&format!(
            "req {NEW_KEY} -subj /CN={name} -keyout {file}.key -out request"
        ));
        self.openssl(&format!(
            "x509 -req -in request -CA ca -CAkey ca.key -days {days} -extfile extensions -out {file}.cert"
        ));
        ["cert", "key"].map(|kind| format!("{}/{file}.{kind}", self.dir.path().display()))
    }

    pub fn server_flags<'a>(&'a self, port: &'a str) -> Vec<&'a str> {
        let [ca, cert, key] = &self.files;
        vec![
            "--tls-port",
            port,
            "--tls-ca-cert-file",
            ca,
            "--tls-cert-file",
            cert,
            "--tls-key-file",
            key,
        ]
    }

    /// The output of `redis-cli` for these lines. It trusts this authority, and presents the
    /// certificate of `own`.
    pub fn cli(&self, own: Option<&Self>, address: SocketAddr, lines: &str) -> String {
        let mut command = Command::new("redis-cli");
        command.args([
            "-c",
            "--tls",
            "--cacert",
            &self.files[0],
            "-h",
            &address.ip().to_string(),
            "-p",
            &address.port().to_string(),
        ]);
        command.args(
            own.iter()
                .flat_map(|own| ["--cert", &own.files[1], "--key", &own.files[2]]),
        );
        tool::run(&mut command, lines.as_bytes()).stdout
    }
}
