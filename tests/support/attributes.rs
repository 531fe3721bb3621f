//! Strings with a stale window, a cost and tags, and the check that they have kept them.

use larder::rdb::value_dump;
use larder::store::snapshot::records::put_attributes;
use larder::store::string_attributes::{AttributesBuf, CacheTag};
use larder::store::value::ValueRef;

use crate::client::Client;
use crate::frame::Frame;

pub const EXPIRES_AT_MS: &str = "4000000000000";

/// A string with all attributes.
pub struct Sample {
    pub key: String,
    pub value: String,
    pub payload: Vec<u8>,
}

/// `copies` samples of each form: in its entry, as an object, in several records, and with a long
/// key.
pub fn samples(copies: usize) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (key_bytes, value_bytes) in [(5, 10), (5, 20_000), (5, 300_000), (300, 10)].repeat(copies) {
        let key = format!("{:0key_bytes$}", samples.len());
        let value = "v".repeat(value_bytes);
        let tags = [&b"all"[..], &key.as_bytes()[key_bytes - 5..]]
            .into_iter()
            .filter_map(CacheTag::new);
        let mut payload = value_dump::body(ValueRef::Str(value.as_bytes()));
        put_attributes(
            &mut payload,
            AttributesBuf::new(60, 70, tags).as_attributes(),
        );
        value_dump::close_body(&mut payload);
        samples.push(Sample {
            key,
            value,
            payload,
        });
    }
    samples
}

pub fn restore(client: &mut Client, key: &str, payload: &[u8]) {
    let words = [
        b"RESTORE",
        key.as_bytes(),
        EXPIRES_AT_MS.as_bytes(),
        payload,
        b"ABSTTL",
        b"REPLACE",
    ];
    assert_eq!(client.cmd(&words).text(), "OK");
}

/// Checks that all samples have their attributes. `run` sends a command.
#[track_caller]
pub fn check(samples: &[Sample], step: &str, mut run: impl FnMut(&[&str]) -> Frame) {
    for (number, Sample { key, payload, .. }) in samples.iter().enumerate() {
        assert!(
            run(&["DUMP", key]) == Frame::Bulk(payload.clone()),
            "sample {number} after {step}"
        );
    }
}

/// Stores each sample under another name, and moves it to its own with `command`.
pub fn arrive_by(client: &mut Client, samples: &[Sample], command: &str) {
    for Sample { key, payload, .. } in samples {
        restore(client, "source", payload);
        assert!(
            !client.cmd(&["DEL", key]).is_error()
                && !client.cmd(&[command, "source", key]).is_error()
        );
    }
    check(samples, command, |words| client.cmd(words));
}
