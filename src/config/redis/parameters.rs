//! The parameters and values of Redis 8.8 and Valkey 9.1 that Larder lacks, and the effect of each
//! on a start and in CONFIG SET.
//!
//! A name with a final `*` stands for all names with this beginning. A test compares the lists with
//! both servers.

use crate::param;
use larder_base::limits::DATABASES_MAX;

/// Parameters that tune what Larder does not have, or does in another way. No client and no
/// operator notices their absence. A parameter for TLS or for privacy never belongs here.
const WITHOUT_EFFECT: &[&str] = &[
    "active-defrag-*",
    "always-show-logo",
    "aof-*",
    "array-*",
    "auto-aof-*",
    "close-on-replica-write",
    "close-on-slave-write",
    "cluster-allow-*",
    "cluster-blacklist-ttl",
    // Nodes on other machines must always prove `cluster-secret`, which is what `yes` asks for.
    "cluster-bus-port-protected-mode",
    "cluster-compatibility-sample-ratio",
    "cluster-config-*",
    "cluster-databases",
    "cluster-link-sendbuf-limit",
    "cluster-manual-failover-timeout",
    "cluster-message-gossip-perc",
    "cluster-migration-barrier",
    "cluster-ping-interval",
    "cluster-replica-*",
    "cluster-require-full-coverage",
    "cluster-slave-*",
    "cluster-slot-*",
    "commandlog-*",
    "crash-log-enabled",
    "crash-memcheck-enabled",
    "debug-context",
    "disable-thp",
    "dual-channel-replication-enabled",
    "enable-debug-assert",
    "enable-keymeta-runtime-registration",
    "enable-module-command",
    "enable-protected-configs",
    "events-per-io-thread",
    "extended-redis-compatibility",
    "hash-seed",
    "ignore-warnings",
    "io-threads-*",
    "jemalloc-bg-thread",
    "key-load-delay",
    "key-memory-histograms",
    "lazyexpire-nested-arbitrary-keys",
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "loading-process-events-interval-bytes",
    "locale-collate",
    "log-timestamp-format",
    "lookahead",
    "lua-replicate-commands",
    "max-new-connections-per-cycle",
    "max-new-tls-connections-per-cycle",
    "min-io-threads-avoid-copy-reply",
    "min-string-size-avoid-copy-reply*",
    "no-appendfsync-on-rewrite",
    "oom-score-adj-values",
    "prefetch-batch-max-size",
    "proc-title-template",
    "propagation-error-behavior",
    "rdb-*",
    "rdbchecksum",
    "rdma-*",
    "repl-*",
    "replica-*",
    "reply-copy-avoidance",
    "sanitize-dump-payload",
    "set-proc-title",
    "slave-*",
    "slot-migration-*",
    "slowlog-entry-*",
    "stream-idmp-*",
    "supervised",
    "syslog-*",
    "use-exit-on-panic",
    "vset-*",
    "watchdog-period",
    // These matter only with `appendonly yes`; see `disk`.
    "appenddirname",
    "appendfilename",
];

/// Parameters for a feature that Larder lacks.
struct Lacking {
    names: &'static [&'static str],
    /// The values that do not ask for the feature.
    harmless: &'static [&'static str],
    /// The reason with the alternative.
    why: &'static str,
}

const fn lacking(
    names: &'static [&'static str],
    harmless: &'static [&'static str],
    why: &'static str,
) -> Lacking {
    Lacking {
        names,
        harmless,
        why,
    }
}

const SESSIONS_RESUME: &str =
    "clients can always resume recent TLS sessions; turn that off in the clients";

/// The server starts without these features, and warns.
const WARNED: &[Lacking] = &[
    lacking(
        &["io-threads"],
        &["1"],
        "the server chooses its threads by cores and memory; `threads` sets their number",
    ),
    lacking(
        &["pidfile"],
        &[""],
        "the server writes no such file; take its process id from its supervisor",
    ),
    lacking(
        &["syslog-enabled"],
        &["no"],
        "the log goes to the standard output, or to `logfile`",
    ),
    lacking(
        &["oom-score-adj"],
        &["no"],
        "set the score in the supervisor, as with systemd's OOMScoreAdjust",
    ),
    lacking(
        &["stop-writes-on-bgsave-error"],
        &["no"],
        "writes go on after a failed snapshot; `larder status` shows one",
    ),
    lacking(
        &["tls-auto-reload-interval"],
        &["0"],
        "changed certificates are always loaded within a second",
    ),
    lacking(
        &["tls-dh-params-file"],
        &[""],
        "keys are always exchanged by ECDHE; remove the parameter",
    ),
    lacking(
        &["tls-prefer-server-ciphers"],
        &["no"],
        "the client chooses among AES-GCM and ChaCha20",
    ),
    lacking(&["tls-session-caching"], &["yes"], SESSIONS_RESUME),
    lacking(&["tls-session-cache-size"], &["20480"], SESSIONS_RESUME),
    lacking(&["tls-session-cache-timeout"], &["300"], SESSIONS_RESUME),
    lacking(
        &["mptcp", "repl-mptcp"],
        &["no"],
        "the server uses ordinary TCP",
    ),
    lacking(
        &["cluster-announce-human-nodename"],
        &[""],
        "`node-name` names a node",
    ),
    lacking(
        &["cluster-preferred-endpoint-type"],
        &["ip"],
        "`cluster-announce-ip` sets the address for clients",
    ),
    lacking(
        &["replica-read-only", "slave-read-only"],
        &["yes"],
        "a replica never accepts writes",
    ),
    lacking(
        &[
            "server-cpulist",
            "bio-cpulist",
            "bgsave-cpulist",
            "aof-rewrite-cpulist",
        ],
        &[""],
        "choose the cores with taskset, or with systemd's CPUAffinity",
    ),
    lacking(
        &["replica-serve-stale-data", "slave-serve-stale-data"],
        &["yes"],
        "a replica also serves reads while its link is down; watch master_link_status in INFO",
    ),
    lacking(
        &["lua-enable-deprecated-api", "lua-enable-insecure-api"],
        &["no"],
        "scripts that use the deprecated functions of Lua need a change",
    ),
];

/// The server does not start without these features.
const REFUSED: &[Lacking] = &[
    lacking(
        &["include"],
        &[],
        "only a redis.conf can include files; copy the parameters of that file",
    ),
    lacking(
        &["loadmodule"],
        &[],
        "there are no modules; keep a Redis for the data that needs one",
    ),
    lacking(
        &["sentinel"],
        &[],
        "a cluster fails over without Sentinel; its clients can use `sentinel-port`",
    ),
    lacking(
        &["daemonize"],
        &["no"],
        "the server runs in the foreground; start it by systemd, or with `&`",
    ),
    lacking(&["rdma-port"], &["0"], "there is no RDMA; use `port`"),
    lacking(
        &["import-mode"],
        &["no"],
        "keys would expire and be evicted; copy them with `larder import`",
    ),
    lacking(
        &["unixsocketgroup"],
        &[""],
        "give the socket's directory that group and the setgid bit",
    ),
    lacking(
        &["bind-source-addr"],
        &[""],
        "the routing table chooses the source address; set it there",
    ),
    lacking(
        &["socket-mark-id"],
        &["0"],
        "sockets have no mark; let the firewall match the server's user",
    ),
    lacking(
        &["cluster-announce-tls-port"],
        &["0"],
        "with `tls-cluster`, set `cluster-announce-port`",
    ),
    lacking(
        &["cluster-announce-client-*"],
        &["", "0"],
        "use `cluster-external-port` for such clients",
    ),
    lacking(
        &["shutdown-on-sigint"],
        &["default"],
        "SIGINT acts as SIGTERM does; set `save-on-shutdown`",
    ),
    lacking(
        &["rename-command"],
        &[],
        "commands have fixed names; deny one with a rule, as in `user default on >PASSWORD ~* &* +@all -flushall \
         -flushdb -purge`",
    ),
    lacking(
        &["tls-ciphers", "tls-ciphersuites"],
        &[""],
        "TLS always uses ECDHE with AES-GCM or ChaCha20; remove the parameter if that is acceptable",
    ),
    lacking(
        &["tls-ca-cert-dir"],
        &[""],
        "join the certificates with `cat DIRECTORY/*.pem > ca.pem`, and name that file in `tls-ca-cert-file`",
    ),
    lacking(
        &["tls-key-file-pass", "tls-client-key-file-pass"],
        &[""],
        "remove the passphrase with `openssl pkey -in KEY -out unencrypted.key`, and use that file",
    ),
];

/// Classes of keyspace events that Redis 8 has and Larder does not publish.
const LACKING_EVENT_CLASSES: &str = "ocaSTIV";

/// The effect of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// None of the lists here applies: the name is a parameter of Larder, or it is unknown.
    Unchanged,
    /// The setting changes nothing here.
    None,
    /// The setting is ignored for this reason, which the operator should know.
    Ignored(&'static str),
    /// The start or the command fails for this reason.
    Refused(&'static str),
    /// A parameter of Larder takes its place.
    Replaced {
        name: &'static str,
        text: String,
        /// The difference, if there is one.
        caveat: Option<&'static str>,
    },
}

fn is_among(names: &[&str], name: &str) -> bool {
    names.iter().any(|known| match known.strip_suffix('*') {
        Some(beginning) => name.starts_with(beginning),
        None => name == *known,
    })
}

/// Whether a known parameter takes exactly one value. Further words would swallow a file or a
/// password.
pub fn takes_one_value(name: &str) -> bool {
    /// Those that Larder lacks, and that take several.
    const LISTS: &[&str] = &[
        "loadmodule",
        "oom-score-adj-values",
        "rdma-bind",
        "rename-command",
        "sentinel",
        "shutdown-on-*",
    ];
    match param::find(name) {
        Some(param) => !param.many,
        None => {
            effect(name, "") != Effect::Unchanged && !is_among(LISTS, &name.to_ascii_lowercase())
        }
    }
}

/// The effect of giving the parameter `name` the value `text`.
pub fn effect(name: &str, text: &str) -> Effect {
    // Redis has a few old names with underscores, such as `server_cpulist`.
    let name = name
        .to_ascii_lowercase()
        .replace("_cpulist", "-cpulist")
        .replace("aof_", "aof-");

    let effect_in = |rows: &[Lacking], effect: fn(&'static str) -> Effect| {
        let row = rows.iter().find(|row| is_among(row.names, &name))?;
        let is_harmless = row
            .harmless
            .iter()
            .any(|value| value.eq_ignore_ascii_case(text));
        Some(if is_harmless {
            Effect::None
        } else {
            effect(row.why)
        })
    };
    let listed = effect_in(REFUSED, Effect::Refused).or_else(|| effect_in(WARNED, Effect::Ignored));

    if let Some(effect) = listed.or_else(|| effect_of_value(&name, text)) {
        return effect;
    }
    if param::find(&name).is_none() && is_among(WITHOUT_EFFECT, &name) {
        Effect::None
    } else {
        Effect::Unchanged
    }
}

/// The settings that Larder has under another name, or with other values.
fn effect_of_value(name: &str, text: &str) -> Option<Effect> {
    let lower = text.to_ascii_lowercase();
    let has_word = |word: &str| lower.split_whitespace().any(|own| own == word);
    let same = |name, text: &str| {
        Some(Effect::Replaced {
            name,
            text: text.to_owned(),
            caveat: None,
        })
    };
    let similar = |name, text: String, caveat| {
        Some(Effect::Replaced {
            name,
            text,
            caveat: Some(caveat),
        })
    };

    match name {
        "gateway-default-database" => Some(Effect::Refused(
            "without it, all stays as with the value 0. For another value, see cluster-spread-database in the changelog",
        )),
        "commandlog-execution-slower-than" => same("slowlog-log-slower-than", text),
        "commandlog-slow-execution-max-len" => same("slowlog-max-len", text),
        // A list in YAML passes the quotes on, and Redis removes them.
        "save" if matches!(text, "\"\"" | "''") => same("save", ""),
        "databases" if text.parse().is_ok_and(|count: usize| count > DATABASES_MAX) => similar(
            "databases",
            DATABASES_MAX.to_string(),
            "after SELECT of a higher database, a client gets only errors",
        ),
        "log-format" if lower == "legacy" => same("logformat", "text"),
        "log-format" if lower == "logfmt" => {
            similar("logformat", "text".into(), "the log is text or JSON")
        }
        "shutdown-on-sigterm" if has_word("nosave") || has_word("save") => similar(
            "save-on-shutdown",
            if has_word("nosave") { "no" } else { "yes" }.into(),
            "that applies to SIGINT and SHUTDOWN, too",
        ),
        "shutdown-on-sigterm" => Some(Effect::None),
        "maxmemory-policy" if matches!(lower.as_str(), "allkeys-lrm" | "volatile-lrm") => similar(
            "maxmemory-policy",
            lower.replace("lrm", "lru"),
            "reads protect a key from eviction, too",
        ),
        "notify-keyspace-events"
            if text.contains(|class| LACKING_EVENT_CLASSES.contains(class)) =>
        {
            let known = text.replace(|class| LACKING_EVENT_CLASSES.contains(class), "");
            similar(
                "notify-keyspace-events",
                known,
                "events of the classes `ocaSTIV` are not published",
            )
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{Effect, effect};
    use crate::params::PARAMS;

    #[test]
    fn no_list_hides_a_parameter_of_larder() {
        for param in PARAMS.iter().filter(|param| param.effective) {
            for name in param.names() {
                assert_eq!(effect(name, param.default), Effect::Unchanged, "{name}");
            }
        }
    }

    #[test]
    fn only_a_value_that_asks_for_the_feature_matters() {
        assert_eq!(effect("TLS-ciphers", ""), Effect::None);
        assert!(matches!(effect("tls-ciphers", "HIGH"), Effect::Refused(_)));
        assert!(matches!(
            effect("aof_rewrite_cpulist", "1"),
            Effect::Ignored(_)
        ));
        assert_eq!(effect("maxmemry", "1"), Effect::Unchanged);
    }
}
