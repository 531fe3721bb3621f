//! Loads a snapshot or the parts of an append-only file into a scratch server, and computes a
//! digest of its keys.

use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};

use crate::load;
use crate::redis::replicaof::source::{ITEM_MAX_BYTES, StreamPosition};
use crate::redis::replicaof::stream::{CommandStream, StreamMessage};
use larder_base::file;
use larder_base::limits::DATABASES_MAX;
use larder_command::import_client::ImportClient;
use larder_hub::Hub;
use larder_rdb::reader::BatchReader;
use larder_resp::args::OwnedArgs;
use larder_store::entry_table::ValueBuffer;
use larder_store::index::scan::ScanCursor;
use larder_store::value::digest::{of_bytes, of_whole_value};

/// Bytes of one read.
const READ_BYTES: usize = 256 * 1024;
/// Keys of one step of a scan.
const SCANNED_KEYS: usize = 1024;
/// The files are the operator's own, so the hash function need not be secret.
const SEED: u64 = 1;

/// The digest of the keys and functions that result from the files. The server must be new, and has
/// no keys afterwards.
///
/// # Errors
/// A file is unreadable or damaged, or has a command that fails here.
pub(crate) fn digest(hub: &Arc<Hub>, paths: &[PathBuf]) -> anyhow::Result<u64> {
    for path in paths {
        apply(hub, path).with_context(|| path.display().to_string())?;
    }
    let mut sum = take_keys(hub);
    for library in hub.scripting.functions.current().iter() {
        sum = sum.wrapping_add(of_bytes(SEED, 0, &library.source));
    }
    Ok(sum)
}

/// Applies a file that has a snapshot, commands, or first the one and then the others.
fn apply(hub: &Arc<Hub>, path: &Path) -> anyhow::Result<()> {
    let mut file = file::open(path)?;
    let mut snapshot_bytes = 0;
    if let Ok(mut reader) = BatchReader::open(&file, ITEM_MAX_BYTES) {
        while reader.next_batch()?.is_some() {}
        snapshot_bytes = reader.position();
        let loaded = load::load(hub, &file, snapshot_bytes, load::Scope::default());
        if let Some(why) = loaded.error {
            bail!(why);
        }
        ensure!(
            !hub.keyspace.ledger.is_full(),
            "its keys do not fit into the memory"
        );
    }
    file.seek(SeekFrom::Start(snapshot_bytes))?;
    let mut client = ImportClient::new(Arc::clone(hub));
    let mut stream = CommandStream::new(StreamPosition::default());
    let mut buffer = vec![0; READ_BYTES];
    // An incomplete command or transaction at the end stays in the stream. Redis drops it, too.
    while let read @ 1.. = file.read(&mut buffer)? {
        stream.extend(&buffer[..read]);
        while let Some(message) = stream.next_message()? {
            if let StreamMessage::Commands(commands) = message {
                run(&mut client, &commands)?;
            }
        }
    }
    Ok(())
}

fn run(client: &mut ImportClient, commands: &[(u64, OwnedArgs)]) -> anyhow::Result<()> {
    for (db, command) in commands {
        let args = command.as_args();
        // The load skips the keys of higher databases. Lines with `#` are annotations, such as
        // times.
        if *db >= DATABASES_MAX as u64 || args[0].starts_with(b"#") {
            continue;
        }
        if client.run(*db as usize, args).starts_with(b"-") {
            bail!("its command {} fails", args[0].escape_ascii());
        }
    }
    Ok(())
}

/// Removes all keys, so that their memory is free for the next load. Returns their digest.
fn take_keys(hub: &Hub) -> u64 {
    let now_ms = hub.clock.wall_ms();
    let mut sum = 0u64;
    for shard in 0..hub.keyspace.shards() {
        let mut shard = hub.keyspace.lock(shard);
        for number in 0..DATABASES_MAX {
            let Some(db) = shard.existing_db_mut(number) else {
                continue;
            };
            let mut next = Some(ScanCursor::default());
            while let Some(cursor) = next {
                let mut names: Vec<Vec<u8>> = Vec::new();
                next = db
                    .scanner()
                    .scan(cursor, SCANNED_KEYS, now_ms, None, |name| {
                        names.push(name.to_vec())
                    })
                    .0;
                for name in &names {
                    let Some(found) = db.peek(&hub.keyspace.map_of(number).key(name)) else {
                        continue;
                    };
                    let key = of_bytes(SEED, number as u64, name);
                    let value = db
                        .plain_value(found, &mut ValueBuffer::default())
                        .map_or(0, |value| of_whole_value(value, key));
                    let expires_at_ms = db.expires_at_ms(found).unwrap_or(0);
                    sum = sum.wrapping_add(of_bytes(key, value, &expires_at_ms.to_le_bytes()));
                }
            }
            drop(shard.take_db(number));
        }
    }
    sum
}
