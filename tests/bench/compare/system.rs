//! The compared systems: their commands and protocols. Each other server is configured as its
//! documentation recommends for one thread without persistence.

use std::{env, io, path::PathBuf, process::Command};

use crate::wire::Protocol;

/// Larder's memory limit in runs without a limit.
const UNREACHED_BYTES: u64 = 12 << 30;

/// A server program and its protocol.
#[derive(Clone, Debug)]
pub struct System {
    pub kind: Kind,
    /// The name in tables.
    pub name: &'static str,
    program: PathBuf,
}

/// The servers that the benchmarks compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The server of this repository.
    Larder,
    /// redis-server, with `allkeys-lru` if memory is limited.
    Redis,
    /// valkey-server, with `allkeys-lru` if memory is limited.
    Valkey,
    Memcached,
    /// pogocache, if `LARDER_BENCH_POGOCACHE` names its binary.
    Pogocache,
}

impl Kind {
    /// Every kind, in the order in which they take turns.
    pub const ALL: [Self; 5] = [
        Self::Larder,
        Self::Redis,
        Self::Valkey,
        Self::Memcached,
        Self::Pogocache,
    ];

    /// The name in tables and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Larder => "larder",
            Self::Redis => "redis",
            Self::Valkey => "valkey",
            Self::Memcached => "memcached",
            Self::Pogocache => "pogocache",
        }
    }

    fn program(self) -> Option<PathBuf> {
        match self {
            Self::Larder => env::var_os("LARDER_BENCH_LARDER")
                .or(option_env!("CARGO_BIN_EXE_larder").map(Into::into))
                .map(PathBuf::from),
            Self::Redis => on_path("redis-server"),
            Self::Valkey => on_path("valkey-server"),
            Self::Memcached => on_path("memcached"),
            Self::Pogocache => env::var_os("LARDER_BENCH_POGOCACHE").map(PathBuf::from),
        }
        .filter(|path| path.is_file())
    }
}

impl System {
    /// The systems among `kinds` that are installed.
    pub fn available(kinds: &[Kind]) -> Vec<Self> {
        let system = |kind: &Kind| {
            Some(Self {
                kind: *kind,
                name: kind.name(),
                program: kind.program()?,
            })
        };
        kinds.iter().filter_map(system).collect()
    }

    /// The program's own version text on one line; empty if there is none.
    pub fn version(&self) -> String {
        let output = Command::new(&self.program).arg("--version").output();
        let text = output
            .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
            .unwrap_or_default();
        text.lines().next().unwrap_or_default().to_owned()
    }

    pub fn protocol(&self) -> Protocol {
        if self.kind == Kind::Memcached {
            Protocol::Memcache
        } else {
            Protocol::Resp
        }
    }

    /// The command that starts the system with one thread on a loopback port. With `limit_bytes` it
    /// evicts at that limit.
    pub fn command(&self, port: u16, limit_bytes: Option<u64>) -> Vec<String> {
        let mut words = vec![self.program.display().to_string()];
        let mut add =
            |text: String| words.extend(text.split_whitespace().map(|word| word.replace("''", "")));
        let limit = limit_bytes.unwrap_or(0);
        match self.kind {
            Kind::Larder => {
                // A limit that is never reached, so that the run includes the cost of eviction
                // data.
                let limit = limit_bytes.unwrap_or(UNREACHED_BYTES);
                // Compression would flatter Larder, because the values are filler.
                add(format!(
                    "--port {port} --bind 127.0.0.1 --threads 1 --metrics-port 0 --compression no"
                ));
                add(format!(
                    "--maxmemory {limit} --maxmemory-policy allkeys-lru"
                ));
            }
            Kind::Redis | Kind::Valkey => {
                add(format!(
                    "--port {port} --bind 127.0.0.1 --save '' --appendonly no --io-threads 1"
                ));
                if limit > 0 {
                    add(format!(
                        "--maxmemory {limit} --maxmemory-policy allkeys-lru"
                    ));
                }
            }
            Kind::Memcached => {
                let mebibytes = if limit == 0 { 16_384 } else { limit >> 20 };
                add(format!(
                    "-l 127.0.0.1 -p {port} -U 0 -t 1 -c 4096 -u root -m {mebibytes}"
                ));
            }
            Kind::Pogocache => {
                add(format!(
                    "-h 127.0.0.1 -p {port} --threads 1 --maxconns 4096"
                ));
                if limit > 0 {
                    add(format!("--maxmemory {limit}"));
                }
            }
        }
        words
    }
}

fn on_path(name: &str) -> Option<PathBuf> {
    let folders = env::var_os("PATH")?;
    env::split_paths(&folders)
        .map(|folder| folder.join(name))
        .find(|path| path.is_file())
}

/// Pins this process, and the threads that it starts later, to one core.
pub fn pin_self(core: usize) -> io::Result<()> {
    let id = std::process::id().to_string();
    let status = Command::new("taskset")
        .args(["-a", "-c", "-p", &core.to_string(), &id])
        .output()?
        .status;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "taskset could not pin this process to core {core}"
        )))
    }
}
