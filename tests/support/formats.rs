//! The frozen samples of data directories, which `tests/persistence/formats` describes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use larder::base::hash::fnv1a;

use crate::client::Client;
use crate::cluster::Cluster;
use crate::frame::Frame;
use crate::paths::in_repository;
use crate::sample_data;
use crate::writers::gateway_address;

/// The nodes of each sample of a cluster.
pub const NODES: usize = 3;
/// A larger file is kept compressed, with the suffix `.zst`.
const PLAIN_MAX_BYTES: usize = 256 * 1024;

/// A path in the folder with the samples.
pub fn in_formats(path: &str) -> PathBuf {
    in_repository("tests/persistence/formats").join(path)
}

/// The paths in a folder, sorted.
pub fn paths_in(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder");
    let mut paths = Vec::from_iter(entries.map(|entry| entry.expect("an entry").path()));
    paths.sort();
    paths
}

pub fn name_of(path: &Path) -> &str {
    let name = path.file_name().and_then(|name| name.to_str());
    name.expect("a name")
}

/// The names and contents of the files in a folder.
pub fn files_in(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let read = |path: &PathBuf| (name_of(path).to_owned(), fs::read(path).expect("a file"));
    paths_in(folder).iter().map(read).collect()
}

/// Copies a data directory into a sample.
pub fn freeze(dir: &Path, sample: &Path) {
    fs::create_dir_all(sample).expect("a folder");
    for (mut name, mut bytes) in files_in(dir) {
        // It only occupies space.
        if name == "cluster.reserve" {
            continue;
        }
        if bytes.len() > PLAIN_MAX_BYTES {
            let mut packed = Vec::with_capacity(zstd_safe::compress_bound(bytes.len()));
            zstd_safe::compress(&mut packed, &bytes, 12).expect("enough room");
            bytes = packed;
            name += ".zst";
        }
        fs::write(sample.join(name), bytes).expect("a file");
    }
}

/// The reverse of [`freeze`].
pub fn thaw(sample: &Path, dir: &Path) {
    fs::create_dir_all(dir).expect("a folder");
    for (name, bytes) in files_in(sample) {
        let Some(name) = name.strip_suffix(".zst") else {
            fs::write(dir.join(name), bytes).expect("a file");
            continue;
        };
        let length = zstd_safe::get_frame_content_size(&bytes).ok().flatten();
        let mut plain = Vec::with_capacity(length.expect("a length") as usize);
        zstd_safe::decompress(&mut plain, &bytes).expect("a frame");
        fs::write(dir.join(name), plain).expect("a file");
    }
}

/// A cluster without processes, whose nodes have these flags and a gateway.
pub fn prepare_cluster(flags: &[&str]) -> Cluster {
    let own = "--dir {dir}/data --gateway-port 6380 --cluster-name samples";
    Cluster::prepare(&Vec::from_iter(own.split(' ').chain(flags.iter().copied())))
}

/// The data directory of a node of [`prepare_cluster`].
pub fn data_dir(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.dir(node).join("data")
}

/// Waits until the cluster serves all keys, and connects to a gateway.
pub fn gateway(cluster: &Cluster) -> Client {
    cluster.wait_ok();
    Client::connect(gateway_address(cluster, 0)).expect("the gateway")
}

/// The folder of a sample. Beside the data directories, it has the flags of the servers, and their
/// keys as the processes that wrote it have shown them.
pub struct Sample(pub PathBuf);

impl Sample {
    /// Creates the folder, and describes the data of a running server.
    pub fn describe(path: PathBuf, flags: &[&str], keys: &str, client: &mut Client) -> Self {
        fs::create_dir_all(&path).expect("a folder");
        for (name, text) in [
            ("flags.txt", flags.join(" ") + "\n"),
            ("keys.txt", keys.to_owned()),
            ("documents.txt", describe_documents(client)),
        ] {
            fs::write(path.join(name), text).expect("a file");
        }
        Self(path)
    }

    /// The oldest samples have neither flags nor documents.
    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.0.join(name)).unwrap_or_default()
    }

    pub fn flags(&self) -> String {
        self.text("flags.txt")
    }

    /// The directory of a node.
    pub fn node(&self, node: usize) -> PathBuf {
        self.0.join(format!("node-{node}"))
    }

    /// A cluster without processes, with copies of the directories.
    pub fn cluster(&self) -> Cluster {
        // The first election takes about as long as the node timeout.
        let flags = self.flags() + " --cluster-node-timeout 8000";
        let mut cluster = prepare_cluster(&Vec::from_iter(flags.split_whitespace()));
        for node in 0..NODES {
            cluster.add_address();
            thaw(&self.node(node), &data_dir(&cluster, node));
        }
        cluster
    }

    /// Checks that a server has all keys with their TTLs, the function and the rule, and no other
    /// key.
    #[track_caller]
    pub fn check(&self, client: &mut Client) {
        let name = self.0.display().to_string();
        let keys = self.text("keys.txt");
        assert!(!keys.is_empty(), "{name} describes no keys");

        sample_data::check(client, &keys, &name);
        assert_eq!(
            describe_documents(client),
            self.text("documents.txt"),
            "{name}"
        );
    }

    /// As [`Self::check`], with the user.
    #[track_caller]
    pub fn check_cluster(&self, cluster: &Cluster) {
        let mut client = gateway(cluster);
        self.check(&mut client);
        sample_data::check_user(&mut client);
    }
}

/// Describes the strings, lists and hashes besides those of [`sample_data`]: one line for each
/// database and type, with the number of keys and a hash of all their contents.
fn describe_documents(client: &mut Client) -> String {
    let mut groups: BTreeMap<_, (usize, Vec<u8>)> = BTreeMap::new();
    for database in 0..16 {
        client.check(&format!("SELECT {database}"), "OK");
        let mut keys = texts(client.line("KEYS *"));
        keys.retain(|key| !sample_data::key_names().any(|name| name == key));
        keys.sort();

        for key in keys {
            let kind = client.cmd(&["TYPE", &key]).text();
            let elements = match kind.as_str() {
                "list" => read_list(client, &key),
                "hash" => {
                    let words = texts(client.cmd(&["HGETALL", &key]));
                    let mut fields = Vec::from_iter(words.chunks(2).map(|pair| pair.join("=")));
                    fields.sort();
                    fields
                }
                _ => vec![client.cmd(&["GET", &key]).text()],
            };
            let (count, contents) = groups.entry((database, kind)).or_default();
            *count += 1;
            contents.extend(format!("{key}\n{}\n", elements.join("\n")).bytes());
        }
    }
    client.check("SELECT 0", "OK");

    let mut lines = String::new();
    for ((database, kind), (count, contents)) in groups {
        let hash = fnv1a(&contents);
        let bytes = contents.len();
        lines += &format!("{database} {kind}: {count} keys, {bytes} bytes, hash {hash:016x}\n");
    }
    lines
}

/// Reads in pages, because the whole list may not fit into `maxmemory`.
fn read_list(client: &mut Client, key: &str) -> Vec<String> {
    let length = client.cmd(&["LLEN", key]).integer();
    let page = |start| texts(client.line(&format!("LRANGE {key} {start} {}", start + 199)));
    (0..length).step_by(200).flat_map(page).collect()
}

fn texts(reply: Frame) -> Vec<String> {
    reply.items().iter().map(Frame::text).collect()
}
