//! Collections whose plain form is several times `maxmemory`. The nightly run has eight times the
//! size.

use std::collections::BTreeMap;

use crate::client::Client;
use crate::data::pipeline;
use crate::documents::{Kind, Shape, count, info};
use crate::limits::MEGABYTE;
use crate::nightly::is_nightly;
use crate::server::wait_until;

/// Documents for each megabyte of the limit. Their plain form is three times the limit.
const DOCUMENTS_PER_MEGABYTE: usize = 4_500;

pub fn limit_bytes() -> usize {
    MEGABYTE * if is_nightly() { 64 } else { 8 }
}

/// The value of `maxmemory`.
pub fn limit() -> String {
    limit_bytes().to_string()
}

/// The resident memory that the handbook promises for the limit.
pub fn promised_peak_bytes() -> usize {
    limit_bytes() + limit_bytes() / 4 + 32 * MEGABYTE
}

/// What a database has.
#[derive(Clone, Copy, Debug)]
pub enum Filling {
    Queue,
    Hash,
    /// Two queues and a hash that share no text, and one large key of each other type.
    Unlike,
}

impl Filling {
    pub fn write(self, client: &mut Client) {
        let documents = limit_bytes() / MEGABYTE * DOCUMENTS_PER_MEGABYTE;
        let collections: &[_] = match self {
            Self::Queue => &[(Shape::OneList, Kind::Order, documents)],
            Self::Hash => &[(Shape::OneHash, Kind::Page, documents)],
            Self::Unlike => {
                let members = 0..documents / 12;
                for command in ["SADD set", "ZADD sorted 1", "XADD stream * job"] {
                    pipeline(
                        client,
                        members.clone().map(|n| format!("{command} {n:x<90}")),
                    );
                }
                &[
                    (Shape::OneList, Kind::Order, documents / 4),
                    (Shape::OneList, Kind::Page, documents / 4),
                    (Shape::OneHash, Kind::Session, documents / 8),
                ]
            }
        };

        for (shape, kind, elements) in collections {
            shape.write(client, *kind, 0..*elements);
        }
    }
}

/// The memory of the keys once no training or sweep runs.
pub fn settled_bytes(client: &mut Client) -> usize {
    wait_until("compression rests", || {
        !["training", "sweeping"].contains(&&*info(client, "compression_state"))
    });
    count(client, "used_memory_dataset")
}

/// As [`settled_bytes`], after a sweep. Without it, the latest writes stay plain.
pub fn compressed_bytes(client: &mut Client) -> usize {
    client.check("CONFIG SET compression yes", "OK");
    settled_bytes(client)
}

/// The digest of each key in the selected database.
pub fn digests(client: &mut Client) -> BTreeMap<String, String> {
    let keys = client.line("KEYS *");
    let with_digest = |key: String| {
        let digest = client.cmd(&["DEBUG", "DIGEST-VALUE", &key]);
        assert!(!digest.is_error(), "{digest}");
        (key, digest.to_string())
    };
    keys.items()
        .iter()
        .map(|key| key.text())
        .map(with_digest)
        .collect()
}
