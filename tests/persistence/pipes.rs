//! `larder export -` and `larder import -`, as a backup of a container uses them.

use std::fs;
use std::io;
use std::process::Command;

use support::data::{
    assert_equal, contents, field_ttls, fill_all_types, fill_field_ttls, larder_command,
};
use support::files::directory;
use support::program::larder_path;
use support::server::Server;
use support::tool::{self, Finished};

/// Runs a script in `dir`. There, `export_keys` and `import_keys` are the two subcommands with `-`
/// for this server.
fn shell(dir: &str, server: &Server, script: &str) -> Finished {
    let functions = r#"
        export_keys() { "$0" export - "$@"; }
        import_keys() { "$0" import -; }
    "#;
    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("{functions}{script}"), larder_path()]);
    tool::run(bash.current_dir(dir).env("LARDER_PORT", server.port()), b"")
}

#[test]
fn keys_pass_through_the_standard_output_and_input() {
    let (_dir, dir) = directory();
    let source = Server::start(&[]);
    let mut original = source.connect();
    fill_all_types(&mut original);
    fill_field_ttls(&mut original, "hash");

    for (reader, header, import) in [
        ("redis", "REDIS0012", "cat dump.rdb | import_keys"),
        ("valkey", "VALKEY080", "import_keys < dump.rdb"),
    ] {
        let export = format!("export_keys --for {reader} > dump.rdb");
        let exported = shell(&dir, &source, &export);
        assert!(
            exported.status.success() && exported.stderr.contains("to the standard output"),
            "{}",
            exported.all()
        );
        let file = fs::read(format!("{dir}/dump.rdb")).expect("a file");
        assert!(file.starts_with(header.as_bytes()), "{reader}");

        let target = Server::start(&[]);
        let imported = shell(&dir, &target, import);
        assert!(imported.status.success(), "{}", imported.all());
        let mut copy = target.connect();
        assert_equal(&contents(&mut copy, 1), &contents(&mut original, 1));
        assert_eq!(
            field_ttls(&mut copy, "hash"),
            field_ttls(&mut original, "hash")
        );
        assert_eq!(fs::read_dir(&dir).expect("a directory").count(), 1);
    }
}

#[test]
fn the_output_of_a_failed_export_restores_no_key() {
    let (_dir, dir) = directory();
    let source = Server::start(&[]);
    fill_field_ttls(&mut source.connect(), "hash");
    let refused = shell(&dir, &source, "export_keys > dump.rdb");
    assert!(
        !refused.status.success() && refused.stderr.contains("--for redis"),
        "{}",
        refused.all()
    );

    let target = Server::start(&[]);
    let imported = shell(&dir, &target, "cat dump.rdb | import_keys");
    assert!(
        !imported.status.success() && imported.stderr.contains("cannot read the standard input"),
        "{}",
        imported.all()
    );
    target.connect().check("DBSIZE", "0");
}

#[test]
fn an_export_fails_if_its_reader_has_left() {
    let (_dir, dir) = directory();
    let server = Server::start(&[]);
    let (reader, writer) = io::pipe().expect("a pipe");
    // A child of another test may still have the reader for a moment. The export cannot end in that
    // time, because the pipe has no room for it.
    drop(reader);
    fill_field_ttls(&mut server.connect(), "hash");
    let mut export = larder_command(server.address(), &["export", "-", "--for", "redis"]);
    let output = export.current_dir(dir).stdout(writer).output();
    let output = output.expect("the program");
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{message}");
    assert!(
        message.contains("cannot write the standard output"),
        "{message}"
    );
}

#[test]
fn a_terminal_is_no_file() {
    if !tool::is_installed("script", &["--version"]) {
        return;
    }
    let (_dir, dir) = directory();
    let server = Server::start(&[]);
    for subcommand in ["export", "import"] {
        let script = format!(r#"script -qec "'$0' {subcommand} -" /dev/null"#);
        let refused = shell(&dir, &server, &script);
        assert!(
            !refused.status.success() && refused.stdout.contains("is a terminal; redirect it"),
            "{}",
            refused.all()
        );
    }
}
