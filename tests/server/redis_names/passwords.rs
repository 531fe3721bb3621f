//! A server that was meant to have a password never starts open.

use support::server::wait_until;

use crate::server::redis_names::Installation;

/// An installation with files that have the password `hush`, and with some that define an open
/// user.
fn with_files() -> Installation {
    let installation = Installation::new();
    for (name, text) in [
        ("secret", "hush\n"),
        ("empty", ""),
        ("pass.conf", "# A comment.\nrequirepass hush\n"),
        ("pass.toml", "requirepass-file = \"secret\"\n"),
        ("user.conf", "user default on >hush ~* +@all\n"),
        ("off.conf", "user default off\nuser app on >hush ~* +@all\n"),
        ("acl.conf", "aclfile closed.acl\n"),
        (
            "both.conf",
            "requirepass hush\nuser default on nopass ~* +@all\nuser app on\n",
        ),
        ("lost.conf", "aclfile lost.acl\n"),
        ("joined.conf", "pidfile x requirepass hush\n"),
        ("closed.acl", "user default on >hush ~* +@all\n"),
        ("open.acl", "user default on nopass ~* +@all\n"),
    ] {
        installation.write(name, text);
    }
    installation
}

#[test]
fn the_variables_of_other_images_set_the_password() {
    let installation = with_files();
    for line in [
        "REDIS_PASSWORD=hush redis-server",
        "VALKEY_PASSWORD=hush REDIS_PASSWORD= ALLOW_EMPTY_PASSWORD=yes valkey-server",
        "REDIS_PASSWORD_FILE=secret ALLOW_EMPTY_PASSWORD=no valkey-server",
        "VALKEY_PASSWORD_FILE=secret VALKEY_PASSWORD=other redis-server",
        "REDIS_PASSWORD=hush LARDER_IN_IMAGE=yes larder",
        "REDIS_PASSWORD=hush LARDER_REQUIREPASS= redis-server",
        "REDIS_PASSWORD=hush redis-server --requirepass hush",
        "REDIS_PASSWORD_FILE=missing redis-server --requirepass hush",
        "REDIS_PASSWORD=other redis-server pass.conf",
        "REDIS_ARGS='--requirepass hush' REDIS_PASSWORD=other redis-server",
        "REDIS_EXTRA_FLAGS='--include pass.conf' redis-server",
        "VALKEY_EXTRA_FLAGS='--aclfile closed.acl' valkey-server",
        "LARDER_REQUIREPASS=hush LARDER_USER=app redis-server user.conf",
    ] {
        let server = installation.start(line);
        let mut client = server.connect();
        assert!(
            client.line("SET a b").to_string().starts_with("-NOAUTH"),
            "{line}"
        );
        client.check("AUTH hush", "OK");
    }
    let printed = installation.run("REDIS_PASSWORD=hush redis-server --print-config", &[]);
    assert!(printed.status.success() && !printed.stdout.contains("hush"));
}

#[test]
fn a_start_that_would_lose_its_password_names_both_settings() {
    let installation = with_files();
    for (line, first, second) in [
        (
            "LARDER_REQUIREPASS= redis-server pass.conf",
            "LARDER_REQUIREPASS: ",
            "pass.conf:2",
        ),
        (
            "LARDER_REQUIREPASS_FILE= larder pass.toml",
            "LARDER_REQUIREPASS_FILE: ",
            "pass.toml:1",
        ),
        (
            "LARDER_REQUIREPASS=hush larder --requirepass ''",
            "--requirepass: ",
            "LARDER_REQUIREPASS",
        ),
        (
            "REDIS_PASSWORD=hush redis-server --requirepass ''",
            "--requirepass: ",
            "REDIS_PASSWORD",
        ),
        (
            "LARDER_USER=app redis-server user.conf",
            "LARDER_USER: ",
            "user.conf:1",
        ),
        (
            "LARDER_USER= redis-server off.conf",
            "LARDER_USER: ",
            "off.conf:1",
        ),
        (
            "LARDER_ACLFILE= redis-server acl.conf",
            "LARDER_ACLFILE: ",
            "acl.conf:1",
        ),
        (
            "redis-server acl.conf --aclfile empty",
            "--aclfile: ",
            "acl.conf:1",
        ),
        (
            "REDIS_PASSWORD=hush redis-server --aclfile open.acl",
            "--aclfile: ",
            "REDIS_PASSWORD",
        ),
        ("redis-server both.conf", "both.conf:2: ", "both.conf:1"),
        (
            "larder --check-config both.conf",
            "both.conf:2: ",
            "both.conf:1",
        ),
        (
            "REDIS_PASSWORD_FILE=missing redis-server",
            "REDIS_PASSWORD_FILE: ",
            "cannot read",
        ),
        (
            "VALKEY_PASSWORD_FILE=empty redis-server",
            "VALKEY_PASSWORD_FILE: ",
            "is empty",
        ),
        (
            "REDIS_PASSWORD=hush VALKEY_PASSWORD=hush2 redis-server",
            "REDIS_PASSWORD: ",
            "VALKEY_PASSWORD",
        ),
        (
            "REDIS_PASSWORD= ALLOW_EMPTY_PASSWORD=no redis-server",
            "ALLOW_EMPTY_PASSWORD: ",
            "REDIS_PASSWORD",
        ),
        (
            "REDIS_ARGS='--requirepass hush' redis-server --requirepass ''",
            "--requirepass: ",
            "REDIS_ARGS",
        ),
        (
            "REDIS_ARGS='requirepass hush' redis-server",
            "REDIS_ARGS: ",
            "expected only parameters",
        ),
        (
            "REDIS_EXTRA_FLAGS='--requirepass hush hush' redis-server",
            "REDIS_EXTRA_FLAGS: --requirepass: ",
            "expected one value",
        ),
        (
            "LARDER_ACLFILE= redis-server lost.conf",
            "LARDER_ACLFILE: ",
            "lost.conf:1",
        ),
        (
            "redis-server --supervised no pass.conf",
            "--supervised: ",
            "name a file first",
        ),
        (
            "redis-server --pidfile x -requirepass hush",
            "--pidfile: ",
            "expected one value",
        ),
        (
            "redis-server --supervised 'no --requirepass hush'",
            "--supervised: ",
            "further flags",
        ),
        (
            "redis-server joined.conf",
            "joined.conf:1: ",
            "expected one value",
        ),
        (
            "REDIS_ACLFILE=closed.acl redis-server",
            "REDIS_ACLFILE: ",
            "LARDER_ACLFILE",
        ),
    ] {
        let why = installation.refusal(line);
        assert!(
            why.starts_with(&format!("larder: {first}")) && why.contains(second),
            "{line}: {why}"
        );
        assert!(!why.contains("hush"), "{line}: {why}");
    }
}

#[test]
fn a_server_for_which_no_setting_has_a_password_starts_open() {
    let installation = with_files();
    for (line, warning) in [
        (
            "REDIS_PASSWORD= ALLOW_EMPTY_PASSWORD=yes redis-server",
            None,
        ),
        ("LARDER_REQUIREPASS= larder --aclfile open.acl", None),
        (
            "REDIS_PASSWORD= redis-server --requirepass ''",
            Some("REDIS_PASSWORD is empty"),
        ),
        (
            "REDIS_PASSWORD=hush larder",
            Some("REDIS_PASSWORD is ignored"),
        ),
    ] {
        let server = installation.start(line);
        server.connect().check("SET a b", "OK");
        let log = server.output();
        assert!(
            warning.map_or(!log.contains("REDIS_PASSWORD"), |warning| log
                .contains(warning)),
            "{line}: {log}"
        );
    }
}

#[test]
fn the_health_check_has_the_password_and_the_port_of_the_server() {
    let installation = with_files();
    let line = "REDIS_PASSWORD_FILE=secret redis-server";
    let mut server = installation.start(line);
    let port = server.port();
    let is_healthy = || {
        installation
            .run(line, &["--port", &port, "--healthcheck"])
            .status
            .success()
    };
    let mut client = server.connect();
    client.check_all("AUTH hush => OK\nCONFIG RESETSTAT => OK");
    assert!(is_healthy());
    // The password goes only to a port of the configuration.
    let in_image =
        "REDIS_PASSWORD=hush LARDER_IN_IMAGE=yes LARDER_METRICS_PORT=0 larder healthcheck";
    assert!(
        installation
            .run(&format!("LARDER_PORT={port} {in_image}"), &[])
            .status
            .success()
    );
    wait_until("both checks have logged in", || {
        client
            .line("INFO commandstats")
            .text()
            .contains("cmdstat_auth:calls=2,")
    });
    assert!(!client.line("INFO errorstats").text().contains("errorstat_"));
    client.check("ACL SETUSER default resetpass >newer", "OK");
    assert!(is_healthy());
    server.terminate();
    assert!(!is_healthy());
}

#[test]
fn an_empty_variable_and_a_replaced_password_get_a_warning() {
    let installation = Installation::new();
    for (line, warning) in [
        ("LARDER_REQUIREPASS= larder", "the variable is empty"),
        ("LARDER_REQUIREPASS_FILE= larder", "the variable is empty"),
        (
            "LARDER_REQUIREPASS=hush larder --requirepass other",
            "replaces the password",
        ),
    ] {
        let output = installation.start(line).output();
        assert!(
            output.contains(warning) && !output.contains("hush"),
            "{line}: {output}"
        );
    }
}
