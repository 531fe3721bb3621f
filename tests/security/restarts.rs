//! Users and security settings hold over a restart of a node, a join and SIGHUP.

use support::files::write;
use support::server::{Server, wait_until};

#[test]
fn sighup_loads_only_the_users_that_have_changed_in_the_file() {
    let dir = tempfile::tempdir().expect("a folder");
    let users = write(
        dir.path(),
        "users",
        "user old on nopass\nuser ann on nopass\n",
    );
    let server = Server::start(&["--aclfile", &users]);
    let mut admin = server.connect();
    admin.check_all(
        "ACL DELUSER old => 1\nACL SETUSER ann off => OK\nACL SETUSER default >pw => OK",
    );
    write(
        dir.path(),
        "users",
        "user old on nopass\nuser ann on nopass +ping\nuser bob on nopass\n",
    );
    server.signal("HUP");
    wait_until("the file is loaded", || {
        admin.line("ACL USERS").to_string().contains("bob")
    });
    admin.check("ACL USERS", r#"["ann", "bob", "default"]"#);
    server
        .connect()
        .check_all("PING => -NOAUTH Authentication required.\nAUTH ann any => OK");
    assert!(
        server
            .output()
            .contains("the user ann has changed, which undoes"),
        "{}",
        server.output()
    );
}

#[test]
fn sighup_with_an_emptied_file_does_not_open_the_server() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = Server::start(&[
        "--aclfile",
        &write(dir.path(), "users", "user default on >pw ~* +@all\n"),
    ]);
    write(dir.path(), "users", "");
    server.signal("HUP");
    wait_until("the file is loaded", || {
        server.output().contains("loaded the users")
    });
    server
        .connect()
        .check_all("PING => -NOAUTH Authentication required.\nAUTH pw => OK");
}
