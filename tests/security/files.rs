//! Other users of the machine can neither read the server's files, nor make it write to theirs.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use support::files::{mode, write};
use support::program::larder_path;
use support::server::Server;
use support::tool;

use crate::security::refused_start;

#[test]
fn a_link_or_file_at_a_temporary_path_receives_nothing() {
    let dir = tempfile::tempdir().expect("a folder");
    let victim = write(dir.path(), "victim", "precious");
    let users = write(dir.path(), "users", "");
    let server = Server::start(&[
        "--dir",
        &dir.path().display().to_string(),
        "--aclfile",
        &users,
    ]);
    let mut client = server.connect();
    symlink(&victim, dir.path().join("dump.rdb.tmp")).expect("a link");
    symlink(&victim, dir.path().join("users.new")).expect("a link");
    client.check_all("SAVE => OK\nACL SAVE => OK");
    fs::hard_link(&victim, dir.path().join("dump.rdb.tmp")).expect("a second name");
    client.check("SAVE", "OK");
    assert_eq!(fs::read(&victim).expect("a file"), b"precious");
    assert_eq!(mode(dir.path().join("dump.rdb")), 0o600);
}

#[test]
fn secrets_of_flags_and_environment_stay_out_of_the_configuration_file() {
    let dir = tempfile::tempdir().expect("a folder");
    let config = write(dir.path(), "larder.toml", "");
    fs::set_permissions(&config, Permissions::from_mode(0o644)).expect("a mode");
    let secrets = [
        "--cluster-secret",
        "hush-1",
        "--user",
        "ann",
        "on",
        ">hush-2",
    ];
    let server = Server::start(&[&["--config", &config][..], &secrets].concat());
    let mut client = server.connect();
    client.check("CONFIG REWRITE", "OK");
    assert_eq!(mode(&config), 0o644);
    client.check_all("CONFIG SET requirepass wanted => OK\nCONFIG REWRITE => OK");
    let text = fs::read_to_string(&config).expect("a file");
    assert!(text.contains("wanted") && !text.contains("hush"), "{text}");
    assert_eq!(mode(&config), 0o640);

    let mut print = Command::new(larder_path());
    let printed = tool::run(
        print
            .arg("--print-config")
            .args(secrets)
            .env("LARDER_REQUIREPASS", "hush-3"),
        b"",
    )
    .all();
    assert!(
        printed.contains("#requirepass = \"(hidden)\"") && !printed.contains("hush"),
        "{printed}"
    );
}

#[test]
fn only_regular_files_are_read() {
    let dir = tempfile::tempdir().expect("a folder");
    let users = write(dir.path(), "users", "");
    let server = Server::start(&["--aclfile", &users]);
    fs::remove_file(&users).expect("the file");
    assert!(
        tool::run(Command::new("mkfifo").arg(&users), b"")
            .status
            .success()
    );
    let reply = server.connect().line("ACL LOAD").to_string();
    assert!(reply.contains("not a regular file"), "{reply}");
    let tls = [
        "--tls-port",
        "1",
        "--tls-cert-file",
        "/dev/null",
        "--tls-key-file",
        &users,
    ];
    let output = refused_start(&[&tls[..], &["--tls-auth-clients", "no"]].concat());
    assert!(output.contains("/dev/null: not a regular file"), "{output}");
}
