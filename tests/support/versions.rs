//! The versions of other programs with which the tests work.
//! [`tool::is_installed`](super::tool::is_installed) checks them.

use std::process::{Command, Stdio};

/// Acceptable versions, by their first numbers.
#[derive(Clone, Copy, Debug)]
pub enum Wanted {
    /// The program is the reference for our behaviour, and each release behaves a little
    /// differently.
    Exactly(&'static str),
    AtLeast(&'static str),
}

/// The version of one program or library that the tests need.
struct Need {
    /// A part of the command with which tests look for it.
    command: &'static str,
    /// The arguments with which the same program prints the version.
    probe: &'static [&'static str],
    /// The text before the version. A namesake, such as Valkey's `redis-cli` or LibreSSL's
    /// `openssl`, prints another one.
    label: &'static str,
    wanted: Wanted,
}

const REDIS: Wanted = Wanted::Exactly("8.8");

/// Any version will do for a program that is not listed.
const NEEDS: &[Need] = {
    use Wanted::{AtLeast, Exactly};
    const VERSION: &[&str] = &["--version"];
    const REDIS_PY: &[&str] = &["-c", "import redis; print('redis-py', redis.__version__)"];
    const NODE_REDIS: &[&str] = &[
        "-p",
        "'node-redis ' + require('redis/package.json').version",
    ];
    const IOREDIS: &[&str] = &["-p", "'ioredis ' + require('ioredis/package.json').version"];
    const PHPREDIS: &[&str] = &["-r", "echo 'phpredis ', phpversion('redis');"];
    &[
        Need {
            command: "redis-server ",
            probe: VERSION,
            label: "Redis server v=",
            wanted: REDIS,
        },
        Need {
            command: "redis-cli ",
            probe: VERSION,
            label: "redis-cli ",
            wanted: REDIS,
        },
        Need {
            command: "redis-benchmark ",
            probe: VERSION,
            label: "redis-benchmark ",
            wanted: REDIS,
        },
        Need {
            command: "redis-check-rdb ",
            probe: VERSION,
            label: "redis-check-rdb v=",
            wanted: REDIS,
        },
        Need {
            command: "valkey-server ",
            probe: VERSION,
            label: " v=",
            wanted: Exactly("9.1"),
        },
        Need {
            command: "import redis",
            probe: REDIS_PY,
            label: "redis-py ",
            wanted: AtLeast("8"),
        },
        Need {
            command: "require('redis')",
            probe: NODE_REDIS,
            label: "node-redis ",
            wanted: AtLeast("5"),
        },
        Need {
            command: "require('ioredis')",
            probe: IOREDIS,
            label: "ioredis ",
            wanted: AtLeast("5"),
        },
        Need {
            command: "RedisCluster",
            probe: PHPREDIS,
            label: "phpredis ",
            wanted: AtLeast("5.3"),
        },
        Need {
            command: "go version",
            probe: &["version"],
            label: "version go",
            wanted: AtLeast("1.27"),
        },
        Need {
            command: "javac ",
            probe: VERSION,
            label: "javac ",
            wanted: AtLeast("25"),
        },
        Need {
            command: "openssl ",
            probe: &["version"],
            label: "OpenSSL ",
            wanted: AtLeast("3"),
        },
        Need {
            command: "stunnel ",
            probe: &["-version"],
            label: "stunnel ",
            wanted: AtLeast("5.68"),
        },
        Need {
            command: "script --version",
            probe: VERSION,
            label: "util-linux ",
            wanted: AtLeast("2.30"),
        },
        Need {
            command: "prometheus ",
            probe: VERSION,
            label: ", version ",
            wanted: AtLeast("2.42"),
        },
        Need {
            command: "promtool ",
            probe: VERSION,
            label: ", version ",
            wanted: AtLeast("2.42"),
        },
        Need {
            command: "chromium ",
            probe: VERSION,
            label: "Chromium ",
            wanted: AtLeast("111"),
        },
        Need {
            command: "helm ",
            probe: &["version"],
            label: "Version:\"v",
            wanted: AtLeast("3"),
        },
        Need {
            command: "cargo-deny ",
            probe: VERSION,
            label: "cargo-deny ",
            wanted: AtLeast("0.19"),
        },
    ]
};

impl Wanted {
    /// Whether the version after `label` in `printed` is acceptable.
    pub fn accepts(self, label: &str, printed: &str) -> bool {
        let mut versions = printed.split(label).skip(1).map(numbers);
        let Some(found) = versions.find(|found| !found.is_empty()) else {
            return false;
        };
        match self {
            Self::Exactly(wanted) => found.starts_with(&numbers(wanted)),
            Self::AtLeast(wanted) => found >= numbers(wanted),
        }
    }
}

/// The numbers of the version with which `text` begins.
fn numbers(text: &str) -> Vec<u64> {
    let end = text
        .find(|letter: char| !letter.is_ascii_digit() && letter != '.')
        .unwrap_or(text.len());
    text[..end]
        .split('.')
        .map_while(|number| number.parse().ok())
        .collect()
}

/// Says why the version of `program`, or of a library that `command` loads, does not suit the
/// tests.
pub fn objection(program: &str, command: &str) -> Option<String> {
    NEEDS
        .iter()
        .filter(|need| command.contains(need.command))
        .find_map(|need| {
            let output = Command::new(program)
                .args(need.probe)
                .stdin(Stdio::null())
                .output();
            let printed = output
                .map(|output| [output.stdout, output.stderr].concat())
                .unwrap_or_default();
            let printed = String::from_utf8_lossy(&printed);
            if need.wanted.accepts(need.label, &printed) {
                return None;
            }
            let wanted = match need.wanted {
                Wanted::Exactly(version) => version.to_owned(),
                Wanted::AtLeast(version) => format!("{version} or later"),
            };
            let found = printed.lines().next().unwrap_or_default();
            Some(format!(
                "the test needs version {wanted}, but {program} reports `{found}`"
            ))
        })
}
