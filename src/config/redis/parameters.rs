//! Parameters of redis-server that Larder lacks.
//!
//! People reuse command lines and compose files that they wrote for Redis. The server therefore starts despite a
//! parameter that would change nothing here, and logs the reason. A parameter that restricts access or that clients
//! depend on stops the start.

use crate::config::param::Param;

/// Parameters that are ignored. A name with a final `*` stands for all names with this beginning.
static IGNORED: &[(&[&str], Param)] = &[
    (
        &["rdb-*", "rdbchecksum", "rdbcompression", "sanitize-dump-payload"],
        Param::ignored("snapshots always have checksums, are validated and are not compressed"),
    ),
    (
        &["aof-*", "appenddirname", "appendfilename", "auto-aof-*", "no-appendfsync-on-rewrite"],
        Param::ignored("a cache has no append-only file"),
    ),
    (
        &[
            "close-on-replica-write",
            "close-on-slave-write",
            "min-replicas-*",
            "min-slaves-*",
            "primary*",
            "repl-*",
            "replica-*",
            "slave-*",
        ],
        Param::ignored("a cluster places its replicas itself"),
    ),
    (
        &[
            "cluster-allow-*",
            "cluster-announce-human-nodename",
            "cluster-config-file",
            "cluster-link-sendbuf-limit",
            "cluster-migration-barrier",
            "cluster-preferred-endpoint-type",
            "cluster-replica-*",
            "cluster-require-full-coverage",
            "cluster-slave-*",
        ],
        Param::ignored("the nodes manage their cluster themselves"),
    ),
    (&["io-threads", "io-threads-do-reads"], Param::ignored("`threads` sets the number of threads")),
    (&["active-defrag-*", "jemalloc-bg-thread"], Param::ignored("the allocator limits fragmentation")),
    (&["tls-prefer-server-ciphers", "tls-session-*"], Param::ignored("TLS has safe defaults")),
    (&["pidfile", "supervised"], Param::ignored("the server runs in the foreground")),
    (
        &[
            "always-show-logo",
            "crash-log-enabled",
            "crash-memcheck-enabled",
            "disable-thp",
            "enable-module-command",
            "ignore-warnings",
            "locale-collate",
            "max-new-connections-per-cycle",
            "oom-score-adj",
            "oom-score-adj-values",
            "proc-title-template",
            "set-proc-title",
            "shutdown-on-sigint",
            "shutdown-on-sigterm",
            "syslog-*",
        ],
        Param::ignored("Larder has no such feature"),
    ),
];

/// Parameters that stop the start, and the reason with the alternative.
const REFUSED: &[(&[&str], &str)] = &[
    (&["include"], "copy the parameters of that file"),
    (&["loadmodule"], "there are no modules"),
    (&["rename-command"], "commands have fixed names; deny commands with ACL rules"),
    (
        &["tls-*"],
        "TLS always offers versions 1.2 and 1.3 with safe ciphers, and `larder --help-all` lists its parameters",
    ),
];

fn is_among(names: &[&str], name: &str) -> bool {
    names.iter().any(|known| match known.strip_suffix('*') {
        Some(beginning) => name.starts_with(beginning),
        None => name == *known,
    })
}

/// The stand-in for a parameter that is ignored.
pub fn ignored(name: &str) -> Option<&'static Param> {
    let name = name.to_ascii_lowercase();
    IGNORED.iter().find(|(names, _)| is_among(names, &name)).map(|(_, param)| param)
}

/// The reason why the server does not start with this parameter.
pub fn refusal(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    REFUSED.iter().find(|(names, _)| is_among(names, &name)).map(|(_, why)| *why)
}

#[cfg(test)]
mod tests {
    use super::{IGNORED, REFUSED, ignored, refusal};
    use crate::config::param;

    #[test]
    fn parameters_of_larder_are_not_among_them() {
        let names = IGNORED.iter().flat_map(|(names, _)| *names);
        for name in names.chain(REFUSED.iter().flat_map(|(names, _)| *names)) {
            assert!(param::find(name).is_none(), "{name}");
        }
        assert!(ignored("RDBchecksum").is_some() && ignored("repl-backlog-size").is_some());
        assert!(ignored("maxmemry").is_none() && ignored("tls-port").is_none());
        assert!(refusal("tls-port").is_some() && refusal("port").is_none());
    }
}
