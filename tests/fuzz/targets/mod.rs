//! The fuzz targets. Each one reads arbitrary bytes and panics if a guarantee is violated.

mod acl;
mod changesets;
mod configuration;
mod dump;
mod elements;
mod move_records;
mod peer;
mod rdb_file;
mod replication_stream;
mod reply;
mod request;
mod sandbox;
mod scripts;
mod stored_bytes;
mod text;
mod tls;
mod training;
mod voters;

/// The name and the function of a target.
pub type Target = (&'static str, fn(&[u8]));

pub const ALL: &[Target] = &[
    ("request", request::run),
    ("configuration", configuration::run),
    ("peer", peer::run),
    ("text", text::run),
    ("move_records", move_records::run),
    ("changesets", changesets::run),
    ("stored_bytes", stored_bytes::run),
    ("elements", elements::run),
    ("reply", reply::run),
    ("voters", voters::run),
    ("dump", dump::run),
    ("rdb_file", rdb_file::run),
    ("replication_stream", replication_stream::run),
    ("scripts", scripts::run),
    ("sandbox", sandbox::run),
    ("acl", acl::run),
    ("tls", tls::run),
    ("training", training::run),
];
