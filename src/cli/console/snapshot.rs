//! `--rdb` and `--functions-rdb`: the snapshot that one server sends to a replica. `larder export`
//! covers a cluster.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::AtomicBool;

use anyhow::Context;

use crate::console::session::SessionOptions;
use crate::output::complain;
use larder_base::file;
use larder_base::rng::Rng;
use larder_hub::mailboxes::persistence::SavePace;
use larder_persistence::file::ReplacingFile;
use larder_persistence::redis::replicaof::source::ReplicationLink;
use larder_rdb::item::Item;
use larder_rdb::version::RdbVersion;
use larder_rdb::writer::SnapshotWriter;
use larder_store::snapshot::records::RecordBuffer;

/// The part of a snapshot that is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    All,
    Functions,
}

/// Writes a snapshot to `path`. A transfer that fails leaves an earlier file there as it is.
pub(super) fn fetch(
    options: &SessionOptions,
    path: &Path,
    contents: Contents,
) -> anyhow::Result<()> {
    let unwritable = || format!("Error opening '{}'", path.display());
    let bytes = if path == Path::new("-") {
        transfer(options, contents, &mut io::stdout())?
    } else if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
        // A device, a pipe or a link, such as /dev/stdout, must not be replaced.
        let mut file = file::append(path).with_context(unwritable)?;
        if file.metadata()?.is_file() {
            file.set_len(0)?;
        }
        transfer(options, contents, &mut file)?
    } else {
        let mut file = ReplacingFile::create(path, SavePace::Full).with_context(unwritable)?;
        let bytes = transfer(options, contents, &mut file)?;
        file.commit()
            .with_context(|| format!("cannot write {}", path.display()))?;
        bytes
    };
    complain(&format!(
        "Transfer finished with success after {bytes} bytes"
    ));
    Ok(())
}

/// Returns the number of bytes written.
fn transfer(
    options: &SessionOptions,
    contents: Contents,
    sink: &mut impl Write,
) -> anyhow::Result<u64> {
    let mut connection = options.connect_for_mode()?;
    // An old server does not know the option, and sends the length first.
    let _ = connection.call_status(&["REPLCONF", "capa", "eof"]);
    let never = AtomicBool::new(false);
    let mut link = ReplicationLink::over(connection, &never)?;
    link.request_snapshot()?;
    let bytes = match contents {
        Contents::All => link.copy_snapshot(sink),
        Contents::Functions => copy_functions(&mut link, sink),
    };
    let bytes = bytes.context("SYNC with master failed")?;
    sink.flush()?;
    Ok(bytes)
}

fn copy_functions(link: &mut ReplicationLink<'_>, sink: &mut impl Write) -> anyhow::Result<u64> {
    let mut writer =
        SnapshotWriter::begin(sink, RdbVersion::Redis70, Rng::from_entropy().next_u64())?;
    link.read_snapshot(|batch| {
        for (_, item) in batch.items().flatten() {
            if let Item::Function(source) = item {
                writer.function(&source)?;
            }
        }
        Ok(())
    })??;
    Ok(writer.finish(&mut RecordBuffer::default())?.1)
}
