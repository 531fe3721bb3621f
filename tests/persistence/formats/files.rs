//! Real processes start from the frozen directories of a server and of a cluster.
//!
//! The file `keys.txt` of each sample describes the keys as the process that wrote it has shown
//! them.

use std::path::Path;

use support::data::start_loaded;
use support::files::directory;
use support::formats::{check_data, copy_files, fill, frozen};

#[test]
fn a_server_starts_from_its_frozen_directory() {
    let write = |sample: &Path| {
        let (temporary, dir) = directory();
        let mut server = start_loaded(&["--dir", &dir]);
        fill(&mut server.connect(), sample);
        assert!(server.terminate().success(), "{}", server.output());
        copy_files(temporary.path(), &sample.join("dir"));
    };
    for sample in frozen("server", write) {
        let (temporary, dir) = directory();
        copy_files(&sample.join("dir"), temporary.path());
        check_data(&mut start_loaded(&["--dir", &dir]).connect(), &sample);
    }
}
