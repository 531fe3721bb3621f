//! The variables of other images: those with flags are applied, and the log names the others.

use crate::server::redis_names::Installation;

#[test]
fn the_variables_with_flags_are_applied() {
    const FLAGS: &str =
        "--maxmemory 100mb --maxmemory-policy allkeys-lru --save \"\" --user ann on";
    let installation = Installation::new();
    for line in [
        format!("REDIS_ARGS='{FLAGS}' redis-server"),
        format!("REDIS_EXTRA_FLAGS='{FLAGS}' redis-server"),
        format!("VALKEY_EXTRA_FLAGS='{FLAGS}' LARDER_IN_IMAGE=yes larder"),
        format!("REDIS_ARGS='{FLAGS} --maxmemory 1gb' redis-server --maxmemory 100mb"),
        // A shell has put the variable on the command line, which must not define the user twice.
        format!(
            "REDIS_ARGS='{FLAGS}' redis-server {}",
            FLAGS.replace("\"\"", "'\"\"'")
        ),
    ] {
        let server = installation.start(&line);
        server.connect().check_all(
            r#"CONFIG GET maxmemory => ["maxmemory", "104857600"]
            CONFIG GET maxmemory-policy => ["maxmemory-policy", "allkeys-lru"]
            CONFIG GET save => ["save", ""]
            ACL USERS => ["ann", "default"]"#,
        );
    }

    let why = installation.refusal("REDIS_ARGS='--loadmodule a.so' redis-server");
    assert!(why.starts_with("larder: REDIS_ARGS: --loadmodule"), "{why}");
}

#[test]
fn the_log_names_the_ignored_variables_without_their_values() {
    let installation = Installation::new();
    let server = installation.start(
        "REDIS_DISABLE_COMMANDS=hush VALKEY_PRIMARY_PASSWORD=hush REDISJSON_ARGS=hush REDIS_AOF_ENABLED= \
         REDIS_PORT=tcp://10.0.0.7:6379 REDIS_ARGS='--masterauth hush' redis-server",
    );
    let log = server.output();
    let names = "variables: REDISJSON_ARGS, REDIS_DISABLE_COMMANDS, VALKEY_PRIMARY_PASSWORD;";
    assert!(log.contains(names), "{log}");
    assert!(
        !log.contains("hush") && !log.contains("process list"),
        "{log}"
    );

    let server = installation.start("REDIS_ARGS='--timeout 9' larder");
    server
        .connect()
        .check("CONFIG GET timeout", r#"["timeout", "0"]"#);
    let log = server.output();
    assert!(log.contains("REDIS_ARGS is ignored"), "{log}");
}
