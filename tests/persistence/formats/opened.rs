//! Real processes start from the frozen directories, and have all their data.

use std::fs;
use std::thread;

use larder::stored::format::{self, RAFT_STATE};
use support::cluster::Cluster;
use support::data::start_loaded;
use support::documents::count;
use support::files::directory;
use support::formats::{
    NODES, Sample, data_dir, files_in, gateway, in_formats, name_of, paths_in, thaw,
};

use crate::persistence::formats::folder_to_write;
use crate::persistence::formats::written::write_samples;

fn run_all(cluster: &mut Cluster) {
    for node in 0..NODES {
        cluster.run(node, NODES);
    }
}

fn open_server(sample: &Sample) {
    let (folder, dir) = directory();
    thaw(&sample.0.join("dir"), folder.path());
    let flags = sample.flags();
    let server = start_loaded(&Vec::from_iter(
        flags.split_whitespace().chain(["--dir", &dir]),
    ));

    let mut client = server.connect();
    sample.check(&mut client);
    client.check("PURGE TAG blue", "1");
    assert_eq!(count(&mut client, "evicted_keys"), 0);
}

/// The second start reads the files that the first one has converted.
fn open_cluster(sample: &Sample) {
    let mut cluster = sample.cluster();
    run_all(&mut cluster);
    sample.check_cluster(&cluster);

    cluster.stop_together(&cluster.running());
    for name in files_in(&data_dir(&cluster, 0)).into_keys() {
        let has_version = format::ALL.iter().any(|format| format.name == name);
        assert!(
            has_version || ["dump.rdb.restart", "cluster.reserve"].contains(&name.as_str()),
            "a node of {} keeps {name}, which has no version\n{}",
            sample.0.display(),
            cluster.output()
        );
    }

    run_all(&mut cluster);
    sample.check_cluster(&cluster);
    gateway(&cluster).check("PURGE TAG blue", "1");
}

#[test]
fn each_frozen_directory_opens_with_all_its_data() {
    if let Some(folder) = folder_to_write() {
        write_samples(&folder);
    }

    let commits = paths_in(&in_formats("samples"));
    // The clusters mostly wait.
    thread::scope(|scope| {
        for path in commits.iter().flat_map(|commit| paths_in(commit)) {
            let open = match name_of(&path) {
                "server" | "compressed-server" => open_server,
                "cluster" | "compressed-cluster" => open_cluster,
                "types" | "larder.toml" => continue,
                other => panic!("{other} is no sample"),
            };
            scope.spawn(move || open(&Sample(path)));
        }
    });
}

#[test]
fn a_crash_in_the_middle_of_the_conversion_loses_nothing() {
    let sample = Sample(in_formats("samples/4dc75336/cluster"));
    let mut cluster = sample.cluster();

    // Each of two nodes dies alone, when it has converted its first file.
    for node in 0..2 {
        let state = RAFT_STATE.path(&data_dir(&cluster, node));
        let before = fs::read(&state).expect("a file");
        cluster.run(node, NODES);
        cluster.wait("the state is converted", || {
            fs::read(&state).expect("a file") != before
        });
        cluster.kill(node);
    }
    // The third one has died while it wrote new files.
    for name in ["cluster.state.new", "cluster.users.new"] {
        fs::write(data_dir(&cluster, 2).join(name), "LARDERCS\x02").expect("a file");
    }

    run_all(&mut cluster);
    sample.check_cluster(&cluster);
}
