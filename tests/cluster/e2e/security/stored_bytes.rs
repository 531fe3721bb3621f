//! Only the members of a cluster and a restart file bring compressed values or dictionaries into a
//! server. Neither RESTORE nor an RDB file does.

use std::fs;
use std::process::Command;

use larder::rdb::value_dump::append_footer;
use larder::rdb::version::RdbVersion;
use larder::rdb::writer::SnapshotWriter;
use larder::store::compression::dictionary_exchange::{DICTIONARY_FIELD, Dictionaries};
use larder::store::snapshot::records::{KeyMeta, RecordBuffer};
use larder::store::value::rdb::{kind, opcode, put_text};
use support::documents::{count, info};
use support::files::directory;
use support::frame::Frame;
use support::program::larder_path;
use support::server::Server;
use support::tool;

/// The payload of a string of five bytes with the dictionary number 0. It has not shrunk.
const PAYLOAD: &[u8] = b"\x05\x00\x00value";

/// The field of a dictionary with the number 0, which a load would make the current one.
fn dictionary() -> Vec<u8> {
    let field = [&[0, 1][..], &[0; 23], b"any text is a dictionary"].concat();

    let mut dictionaries = Dictionaries::default();
    dictionaries.add(&field, None);
    let value = dictionaries.value(PAYLOAD).and_then(|value| value.expand());
    assert!(value.is_some(), "a restart file could have both");
    field
}

/// Appends the type and the body of a compressed value.
fn put_value(out: &mut Vec<u8>) {
    out.push(kind::COMPRESSED);
    put_text(out, PAYLOAD);
}

#[track_caller]
fn assert_untouched(server: &Server) {
    let mut client = server.connect();
    assert_eq!(client.line("GET key"), Frame::Null);
    assert_eq!(info(&mut client, "compression_dictionary"), "");
    assert_eq!(count(&mut client, "compression_dictionaries"), 0);
}

/// Starts a server with an RDB file, which must bring in nothing. An intact file is loaded whole or
/// not at all, so the start fails.
#[track_caller]
fn assert_refused(file: &[u8]) {
    let (_dir, dir) = directory();
    fs::write(format!("{dir}/dump.rdb"), file).expect("a file");

    let mut command = Command::new(larder_path());
    command.args(["--port", "0", "--metrics-port", "0", "--compression", "yes"]);
    let ended = tool::run(command.args(["--dir", &dir]), b"");

    let output = ended.all();
    assert_eq!(ended.status.code(), Some(1), "{output}");
    assert!(output.contains("loaded 0 keys"), "{output}");
    assert!(!output.contains("goes on with the dictionary"), "{output}");
}

#[test]
fn restore_refuses_a_compressed_value() {
    let server = Server::start(&["--compression", "yes"]);
    let mut client = server.connect();
    for version in [0, 10, 12, 80, u16::MAX] {
        let mut payload = Vec::new();
        put_value(&mut payload);
        append_footer(&mut payload, version);

        let reply = client.cmd(&[&b"RESTORE"[..], b"key", b"0", &payload]);
        assert!(reply.is_error(), "version {version}: {reply}");
    }
    assert_untouched(&server);
}

#[test]
fn an_rdb_file_of_another_program_brings_in_no_dictionary_and_no_compressed_value() {
    let mut file = b"REDIS0012".to_vec();
    file.push(opcode::AUX);
    put_text(&mut file, DICTIONARY_FIELD.as_bytes());
    put_text(&mut file, &dictionary());
    file.push(kind::COMPRESSED);
    put_text(&mut file, b"key");
    put_text(&mut file, PAYLOAD);
    file.push(opcode::END);
    // A checksum of 0 is not verified.
    file.extend([0; 8]);

    assert_refused(&file);
}

/// Anybody can write the sections of Larder's files, so they do not make a restart file.
#[test]
fn an_rdb_file_with_sections_brings_in_no_dictionary_and_no_compressed_value() {
    let mut writer = SnapshotWriter::begin(Vec::new(), RdbVersion::Redis74, 1).expect("memory");
    let mut records = RecordBuffer::default();
    writer
        .field(DICTIONARY_FIELD, &dictionary())
        .expect("memory");
    records.push(KeyMeta::default(), b"key", put_value);

    assert_refused(&writer.finish(&mut records).expect("memory").0);
}
