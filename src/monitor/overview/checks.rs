//! Checks of the setup: settings that differ between nodes, snapshots and their disks,
//! certificates, and copies that share a zone. Recent losses of keys and refused requests are
//! shown in the same way, and so are databases and pinned keys that fill their nodes.
//!
//! The results may be public. They contain no secret, no path and no prefix of a key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use larder_base::clock::UnixTime;
use larder_base::limits::CLUSTER_NODES_SUPPORTED;
use larder_base::sort::ColdSort;
use larder_base::text::{counted, duration, printable, size};
use larder_cluster_rules::node_removal::{SPREAD_OVER_ZONES, Situation};
use larder_config::Config;
use larder_config::params::PARAMS;
use larder_config::tls::EXPIRY_WARNING_MS;
use larder_hub::Hub;
use larder_hub::events::{Event, losses};
use larder_hub::overview::model::Check;
use larder_hub::overview::report::{Certificate, DiskRoom, Refusals, Report, Setup, Snapshot};

/// Nodes, zones or parameters that a finding names in one list. It counts the others.
const LISTED_MAX: usize = 3;
/// A disk needs room for the next snapshot and for this part of it, so that the warning comes while
/// the keys still fit.
const DISK_MARGIN_DIVISOR: u64 = 4;
/// Refused requests are shown for an hour after the last one.
const REFUSALS_SHOWN_MS: u64 = 3_600_000;
/// Parameters with the name of another server or its user. Only a single server uses them.
const PRIMARY_PARAMETERS: [&str; 2] = ["replicaof", "masteruser"];
/// The parameter with prefixes of keys. Nodes compare a checksum of its value.
const RULES_PARAMETER: &str = "prefix-rule";

/// The present setup of this node.
pub(crate) fn own_setup(hub: &Hub, refusals: Option<Refusals>) -> Setup {
    let config = hub.config.load();
    let snapshot = (!config.dir.is_empty()).then(|| {
        let save = &hub.persistence.status().save;
        let saved_ms =
            (save.succeeded_at != UnixTime::ZERO).then_some(save.succeeded_at.as_millis());
        Snapshot {
            saved_ms,
            has_failed: save.error.is_some(),
        }
    });

    let first_expiry = hub
        .security
        .certificate_expiries()
        .into_iter()
        .min_by_key(|expiry| expiry.at_ms);
    let certificate = first_expiry.map(|expiry| Certificate {
        parameter: expiry.parameter.to_owned(),
        expires_ms: expiry.at_ms,
    });

    // The password itself is secret, but a node that asks for none leaves all keys open.
    let mut settings = shared_settings(&config);
    let is_open = hub.security.users.default_user().is_open();
    let password = if is_open { "empty" } else { "set" };
    settings.insert("requirepass".to_owned(), password.to_owned());

    Setup {
        settings,
        snapshot,
        certificate,
        refusals,
    }
}

/// The room for the next snapshot of this node. The last one stays until that is complete, so its
/// space is not free.
pub(crate) fn own_disk(hub: &Hub) -> Option<DiskRoom> {
    let config = hub.config.load();
    if config.dir.is_empty() || !config.saves_unasked() {
        return None;
    }
    // A restart file has only stored bytes, so a disk that gets no RDB file needs no room for the
    // plain values.
    let has_saved = {
        let save = &hub.persistence.status().save;
        save.succeeded_at != UnixTime::ZERO || save.error.is_some()
    };
    let needed_bytes = if has_saved || !config.save.0.is_empty() || hub.ends_with_rdb_file() {
        hub.keyspace.plain_bytes()
    } else {
        hub.final_snapshot_bytes()
    };
    // The next snapshot removes that file first.
    let outdated = config.snapshot_paths()?.outdated;
    let outdated_bytes = outdated.metadata().map_or(0, |file| file.len());
    Some(DiskRoom {
        needed_bytes,
        free_bytes: hub.free_disk_bytes()?.saturating_add(outdated_bytes),
    })
}

fn shared_settings(config: &Config) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    for param in PARAMS {
        if param.secret
            || !param.effective
            || param.is_per_node()
            || PRIMARY_PARAMETERS.contains(&param.name)
        {
            continue;
        }

        let text = param.print(config);
        let value = if text.is_empty() {
            "empty".to_owned()
        } else if param.name == RULES_PARAMETER {
            format!(
                "a list with the checksum {:08x}",
                xxh3_64(text.as_bytes()) as u32
            )
        } else {
            printable(text.as_bytes())
        };
        settings.insert(param.name.to_owned(), value);
    }
    settings
}

/// Runs the checks that apply to the nodes that have answered, and returns the failed ones first. A
/// single server is no `cluster`.
pub(crate) fn run(
    nodes: &[Arc<Report>],
    cluster: Option<&Situation<'_>>,
    now_ms: u64,
) -> Vec<Check> {
    let spread = cluster.map_or(0, |cluster| cluster.table.spread.number());
    let results = [
        check_refusals(nodes, spread, now_ms),
        check_pinned_keys(nodes),
        check_databases(nodes, spread),
        check_settings(nodes),
        check_snapshots(nodes, now_ms),
        check_disks(nodes),
        check_certificates(nodes, now_ms),
        cluster.and_then(check_zones),
        cluster.and_then(|cluster| check_size(cluster.table.members.len())),
    ];
    let mut checks: Vec<Check> = results.into_iter().flatten().collect();
    checks.cold_sort_by_key(|check| check.is_ok);
    checks
}

/// Shows the latest loss among the events, which are ordered by time. A loss is no matter of the
/// cluster's health, because all slots are served again, and no step can undo it.
pub(crate) fn check_losses(events: &[Event], now_ms: u64) -> Option<Check> {
    let finding = losses::describe_recent(events, UnixTime::from_millis(now_ms))?;
    let next_step = "See the cause with `larder events`, and write the keys again if they were no cache; \
        this notice ends after a day";
    Some(failed("Lost keys", finding, next_step))
}

fn passed(subject: &str, finding: String) -> Check {
    Check {
        subject: subject.to_owned(),
        is_ok: true,
        finding,
        next_step: String::new(),
    }
}

fn failed(subject: &str, finding: String, next_step: impl Into<String>) -> Check {
    Check {
        subject: subject.to_owned(),
        is_ok: false,
        finding,
        next_step: next_step.into(),
    }
}

/// The first items and the number of the others, as in `a, b, c and 2 more`.
fn list(items: &[&str]) -> String {
    match items {
        [] | [_] => items.concat(),
        [first @ .., last] if items.len() <= LISTED_MAX => {
            format!("{} and {last}", first.join(", "))
        }
        _ => format!(
            "{} and {} more",
            items[..LISTED_MAX].join(", "),
            items.len() - LISTED_MAX
        ),
    }
}

/// Shows the requests that were refused for their slots. Some applications catch that error and go
/// on, for example without their rate limit. It is no matter of the cluster's health, because any
/// client can cause it.
fn check_refusals(nodes: &[Arc<Report>], spread: usize, now_ms: u64) -> Option<Check> {
    let mut names = Vec::new();
    let mut count = 0u64;
    let mut last_ms = 0;
    for node in nodes {
        if let Some(refusals) = node.setup.refusals
            && now_ms.saturating_sub(refusals.last_ms) < REFUSALS_SHOWN_MS
        {
            names.push(node.name.as_str());
            count = count.saturating_add(refusals.count);
            last_ms = last_ms.max(refusals.last_ms);
        }
    }
    if names.is_empty() {
        return None;
    }

    let finding = format!(
        "{} refused {} with keys of several slots (CROSSSLOT), last {} ago",
        list(&names),
        counted(count, "request"),
        duration(now_ms.saturating_sub(last_ms))
    );
    let whole = usize::from(spread == 0);
    let next_step = format!(
        "Put /{whole} at the end of that application's URL, because each database but {spread} behaves \
         like one Redis; a cluster client must give its keys a common hash tag instead"
    );
    Some(failed("Refused requests", finding, next_step))
}

/// Warns before the keys that may not be evicted make a node refuse writes.
fn check_pinned_keys(nodes: &[Arc<Report>]) -> Option<Check> {
    let filling = nodes
        .iter()
        .filter_map(|node| Some((node.usage.filling_pinned_bytes?, node)));
    let (bytes, node) = filling.max_by_key(|(bytes, _)| *bytes)?;
    let finding = format!(
        "Keys that are never evicted take {} of {} on {}, and writes get OOM when they fill it",
        size(bytes),
        size(node.usage.curve.limit_bytes),
        node.name
    );
    let next_step = "Let workers take the jobs, give the keys a TTL, or raise maxmemory; if all keys \
        are a cache, set maxmemory-policy to allkeys-lru and remove rules with EVICT no";
    Some(failed(Check::PINNED_KEYS, finding, next_step))
}

/// Names the whole databases that have filled a node, and these nodes; `None` if there are none.
pub(crate) fn describe_filled(nodes: &[Arc<Report>]) -> Option<String> {
    let mut names = Vec::new();
    let mut databases: BTreeSet<usize> = BTreeSet::new();
    for node in nodes
        .iter()
        .filter(|node| !node.usage.filling_databases.is_empty())
    {
        names.push(node.name.as_str());
        databases.extend(&node.usage.filling_databases);
    }
    names.cold_sort();

    let numbers: Vec<String> = databases.iter().map(usize::to_string).collect();
    let numbers: Vec<&str> = numbers.iter().map(String::as_str).collect();
    let databases = (!numbers.is_empty()).then(|| list(&numbers))?;
    Some(format!(
        "The keys of database {databases} have filled {}. More nodes alone will not help, because a \
         database lives on one node, with a full copy on each replica",
        list(&names)
    ))
}

/// A full cache serves as it should, so this is no matter of the cluster's health. But the free
/// memory of the other nodes hides it.
fn check_databases(nodes: &[Arc<Report>], spread: usize) -> Option<Check> {
    let finding = describe_filled(nodes)?;
    let next_step = format!(
        "If it needs more room, raise maxmemory there, move another database away, or keep a plain \
         cache in database {spread}, which is spread over all nodes"
    );
    Some(failed("Database size", finding, next_step))
}

/// Shows the values of the first parameter that differs, and the names of the others.
fn check_settings(nodes: &[Arc<Report>]) -> Option<Check> {
    if nodes.len() < 2 {
        return None;
    }

    // A parameter that the release of a node lacks is no difference.
    let mut parameters: BTreeMap<&str, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
    for node in nodes {
        for (name, value) in &node.setup.settings {
            parameters
                .entry(name)
                .or_default()
                .entry(value)
                .or_default()
                .push(node.name.as_str());
        }
    }
    parameters.retain(|_, values| values.len() > 1);

    let Some((name, values)) = parameters.pop_first() else {
        return Some(passed(
            "Settings",
            format!("The {} nodes have the same settings", nodes.len()),
        ));
    };

    let mut values: Vec<(&str, Vec<&str>)> = values.into_iter().collect();
    // The rarest value is the likely mistake.
    values.cold_sort_by_key(|(_, names)| names.len());
    let shown: Vec<String> = values
        .iter()
        .map(|(value, names)| format!("{value} on {}", list(names)))
        .collect();
    let mut finding = format!(
        "{name} is {}",
        shown[..shown.len().min(LISTED_MAX)].join(", but ")
    );
    if !parameters.is_empty() {
        let others: Vec<&str> = parameters.into_keys().collect();
        finding += &format!("; the nodes also differ in {}", list(&others));
    }

    let next_step = if PARAMS
        .iter()
        .any(|param| param.name == name && param.mutable)
    {
        format!("Give all nodes one value with `larder cluster config set {name} VALUE`")
    } else {
        format!(
            "Give {name} one value in the configuration of all nodes, and restart those that change"
        )
    };
    Some(failed("Settings", finding, next_step))
}

fn check_snapshots(nodes: &[Arc<Report>], now_ms: u64) -> Option<Check> {
    let snapshots = || {
        nodes
            .iter()
            .filter_map(|node| Some((node.name.as_str(), node.setup.snapshot?)))
    };
    let names_where = |is_meant: fn(&Snapshot) -> bool| -> Vec<&str> {
        let meant = snapshots().filter(|(_, last)| is_meant(last));
        meant.map(|(name, _)| name).collect()
    };
    let failing = names_where(|last| last.has_failed);
    if !failing.is_empty() {
        let finding = format!("The last snapshot has failed on {}", list(&failing));
        let next_step = "Remove the cause that the log names, then run BGSAVE there";
        return Some(failed("Snapshot", finding, next_step));
    }

    let (name, oldest) = snapshots().min_by_key(|(_, last)| last.saved_ms)?;
    let age = oldest
        .saved_ms
        .map(|saved_ms| duration(now_ms.saturating_sub(saved_ms)));
    let finding = match age {
        Some(age) if nodes.len() == 1 => format!("The snapshot is {age} old"),
        Some(age) => format!("The oldest snapshot is {age} old, on {name}"),
        None => {
            let unsaved = names_where(|last| last.saved_ms.is_none());
            format!(
                "No snapshot was saved since the start of {}",
                list(&unsaved)
            )
        }
    };
    Some(passed("Snapshot", finding))
}

/// Shows the node with the least room to spare.
fn check_disks(nodes: &[Arc<Report>]) -> Option<Check> {
    let spare_bytes = |disk: &DiskRoom| {
        let margin_bytes = disk.needed_bytes / DISK_MARGIN_DIVISOR;
        i128::from(disk.free_bytes) - i128::from(disk.needed_bytes) - i128::from(margin_bytes)
    };
    let disks = nodes
        .iter()
        .filter_map(|node| Some((node.name.as_str(), node.storage.disk?)));
    let (name, disk) = disks.min_by_key(|(_, disk)| spare_bytes(disk))?;
    let finding = format!(
        "The next snapshot of {name} needs about {}, and its disk has {} free",
        size(disk.needed_bytes),
        size(disk.free_bytes)
    );
    if spare_bytes(&disk) >= 0 {
        return Some(passed("Disk", finding));
    }
    let next_step = "Enlarge the disk of dir, or lower maxmemory; a snapshot has the plain values, and the last \
        one stays until the next is complete";
    Some(failed("Disk", finding, next_step))
}

fn check_certificates(nodes: &[Arc<Report>], now_ms: u64) -> Option<Check> {
    let certificates = || {
        nodes
            .iter()
            .filter_map(|node| Some((node.name.as_str(), node.setup.certificate.as_ref()?)))
    };
    let (_, first) = certificates().min_by_key(|(_, certificate)| certificate.expires_ms)?;
    let names: Vec<&str> = certificates()
        .filter(|(_, certificate)| *certificate == first)
        .map(|(name, _)| name)
        .collect();

    let when = match first.expires_ms.checked_sub(now_ms) {
        Some(left_ms) => format!("expires in {}", duration(left_ms)),
        None => format!("has expired {} ago", duration(now_ms - first.expires_ms)),
    };
    let finding = format!(
        "The certificate of {} {when} on {}",
        first.parameter,
        list(&names)
    );

    if first.expires_ms >= now_ms + EXPIRY_WARNING_MS {
        return Some(passed("Certificate", finding));
    }
    let next_step = "Renew it and replace the file, which takes effect within a second";
    Some(failed("Certificate", finding, next_step))
}

fn check_zones(cluster: &Situation<'_>) -> Option<Check> {
    if cluster.table.zones().is_empty() {
        return None;
    }
    Some(match cluster.harm_of_zone_loss() {
        Some(harm) => failed(
            "Zones",
            format!("One zone is too important: {harm}"),
            format!("To survive that, {SPREAD_OVER_ZONES}"),
        ),
        None => passed(
            "Zones",
            "No zone has half of the voters, or a primary with all its replicas".to_owned(),
        ),
    })
}

fn check_size(nodes: usize) -> Option<Check> {
    (nodes > CLUSTER_NODES_SUPPORTED).then(|| {
        let finding = format!(
            "The cluster has {nodes} nodes, but only {CLUSTER_NODES_SUPPORTED} are supported"
        );
        failed(
            "Size",
            finding,
            "Use fewer and larger nodes, or several clusters",
        )
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{
        Certificate, DiskRoom, Refusals, Report, Setup, Snapshot, check_losses, list, run,
        shared_settings,
    };
    use larder_base::clock::UnixTime;
    use larder_config::{Config, param};
    use larder_hub::events::EventKind;
    use larder_hub::overview::model::Check;

    const DAY_MS: u64 = 86_400_000;
    const NOW_MS: u64 = 1000 * DAY_MS;

    fn configured(pairs: &[(&str, &str)]) -> Setup {
        let mut config = Config::default();
        for (name, value) in pairs {
            param::find(name)
                .unwrap()
                .assign(&mut config, value)
                .unwrap();
        }
        Setup {
            settings: shared_settings(&config),
            ..Setup::default()
        }
    }

    /// The checks of nodes with the names `a`, `b` and `c`.
    fn checks(setups: &[Setup]) -> Vec<Check> {
        let nodes: Vec<Arc<Report>> = ["a", "b", "c"]
            .into_iter()
            .zip(setups)
            .map(|(name, setup)| {
                Arc::new(Report {
                    name: name.to_owned(),
                    setup: setup.clone(),
                    ..Report::default()
                })
            })
            .collect();
        run(&nodes, None, NOW_MS)
    }

    fn result(checks: &[Check], subject: &str) -> (bool, String) {
        let check = checks
            .iter()
            .find(|check| check.subject == subject)
            .unwrap();
        assert_eq!(check.is_ok, check.next_step.is_empty());
        (check.is_ok, check.finding.clone())
    }

    #[test]
    fn a_default_server_has_nothing_to_check() {
        assert_eq!(checks(&[configured(&[])]), []);
    }

    #[test]
    fn refused_requests_are_shown_for_an_hour() {
        let refused = |count, seconds_ago: u64| Setup {
            refusals: Some(Refusals {
                count,
                last_ms: NOW_MS - 1000 * seconds_ago,
            }),
            ..Setup::default()
        };
        let found = checks(&[refused(1000, 3599), refused(7, 3600), refused(200, 5)]);
        let finding =
            "a and c refused 1,200 requests with keys of several slots (CROSSSLOT), last 5 s ago";
        assert_eq!(
            result(&found, "Refused requests"),
            (false, finding.to_owned())
        );
        assert_eq!(checks(&[refused(7, 3600)]), []);
    }

    #[test]
    fn a_setting_that_differs_is_shown_with_its_nodes() {
        let odd = configured(&[("maxmemory-policy", "noeviction"), ("timeout", "5")]);
        let found = checks(&[configured(&[]), odd, configured(&[])]);
        let finding = "maxmemory-policy is noeviction on b, but volatile-or-string-lru on a and c; the nodes also differ in timeout";
        assert_eq!(result(&found, "Settings"), (false, finding.to_owned()));
        assert!(
            found[0]
                .next_step
                .contains("`larder cluster config set maxmemory-policy VALUE`")
        );
        let found = checks(&[configured(&[]), configured(&[("guard", "yes")])]);
        assert!(found[0].next_step.contains("restart"));
    }

    #[test]
    fn secrets_paths_and_the_settings_of_one_node_leave_no_trace() {
        let own = configured(&[
            ("requirepass", "hidden"),
            ("cluster-secret", "hidden"),
            ("user", "hidden on"),
            ("masteruser", "hidden"),
            ("dir", "/hidden"),
            ("aclfile", "/hidden"),
            ("unixsocket", "/hidden"),
            ("port", "7000"),
            ("maxmemory", "1gb"),
        ]);
        assert_eq!(own, configured(&[]));
    }

    #[test]
    fn rules_are_compared_without_their_prefixes() {
        let rules = |prefix: &str| configured(&[("prefix-rule", &format!("{prefix} GUARD yes"))]);
        let (is_ok, finding) = result(&checks(&[rules("hidden:"), rules("hidden2:")]), "Settings");
        assert!(
            !is_ok && finding.starts_with("prefix-rule is") && !finding.contains("hidden"),
            "{finding}"
        );
    }

    #[test]
    fn a_parameter_that_an_older_release_lacks_is_no_difference() {
        let mut older = configured(&[]);
        older.settings.remove("timeout").unwrap();
        assert!(result(&checks(&[configured(&[]), older]), "Settings").0);
    }

    #[test]
    fn the_oldest_snapshot_is_shown_and_a_failed_one_comes_first() {
        let saved = |age_ms: Option<u64>, has_failed| Setup {
            snapshot: Some(Snapshot {
                saved_ms: age_ms.map(|age_ms| NOW_MS - age_ms),
                has_failed,
            }),
            ..Setup::default()
        };
        let beside = |other| checks(&[saved(Some(1000), false), other]);
        let old = result(&beside(saved(Some(300_000), false)), "Snapshot");
        assert_eq!(
            old,
            (true, "The oldest snapshot is 5 min old, on b".to_owned())
        );
        let none = result(&beside(saved(None, false)), "Snapshot");
        assert_eq!(
            none,
            (
                true,
                "No snapshot was saved since the start of b".to_owned()
            )
        );
        let failed = result(&beside(saved(Some(0), true))[..1], "Snapshot");
        assert_eq!(
            failed,
            (false, "The last snapshot has failed on b".to_owned())
        );
    }

    #[test]
    fn a_disk_fails_before_the_next_snapshot_exceeds_it() {
        let node = |name: &str, free_bytes| {
            let mut report = Report {
                name: name.to_owned(),
                ..Report::default()
            };
            report.storage.disk = Some(DiskRoom {
                needed_bytes: 8 << 30,
                free_bytes,
            });
            Arc::new(report)
        };
        for (free_gb, is_ok) in [(10u64, true), (9, false), (1, false)] {
            let found = run(
                &[node("a", 100 << 30), node("b", free_gb << 30)],
                None,
                NOW_MS,
            );
            let finding = format!(
                "The next snapshot of b needs about 8 GB, and its disk has {free_gb} GB free"
            );
            assert_eq!(result(&found, "Disk"), (is_ok, finding));
        }
    }

    #[test]
    fn a_certificate_fails_in_its_last_two_weeks() {
        let until = |expires_ms| Setup {
            certificate: Some(Certificate {
                parameter: "tls-cert-file".to_owned(),
                expires_ms,
            }),
            ..Setup::default()
        };
        for (expires_ms, is_ok, when) in [
            (NOW_MS + 14 * DAY_MS, true, "expires in 14 days"),
            (NOW_MS + 13 * DAY_MS, false, "expires in 13 days"),
            (NOW_MS - 3 * DAY_MS, false, "has expired 3 days ago"),
        ] {
            let found = checks(&[
                until(NOW_MS + 90 * DAY_MS),
                until(expires_ms),
                until(expires_ms),
            ]);
            let finding = format!("The certificate of tls-cert-file {when} on b and c");
            assert_eq!(result(&found, "Certificate"), (is_ok, finding));
        }
    }

    #[test]
    fn a_cluster_beyond_the_supported_size_gets_a_warning() {
        assert_eq!(
            [32, 33].map(|nodes| super::check_size(nodes).map(|check| check.is_ok)),
            [None, Some(false)]
        );
    }

    #[test]
    fn a_loss_is_shown_for_a_day() {
        let loss = |at_ms| {
            super::Event::new(
                String::new(),
                UnixTime::from_millis(at_ms),
                EventKind::KeysLost,
                "text".to_owned(),
            )
        };
        let events = [loss(NOW_MS - 1000), loss(NOW_MS)];
        let finding = |now_ms| check_losses(&events, now_ms).map(|check| check.finding);
        assert_eq!(
            finding(NOW_MS + 300_000).unwrap(),
            "5 min ago, text; 1 more time before that"
        );
        assert!(
            finding(NOW_MS + DAY_MS - 1)
                .unwrap()
                .ends_with(" ago, text")
        );
        assert_eq!(finding(NOW_MS + DAY_MS), None);
    }

    #[test]
    fn long_lists_are_cut() {
        assert_eq!(list(&["a", "b", "c"]), "a, b and c");
        assert_eq!(list(&["a", "b", "c", "d", "e"]), "a, b, c and 2 more");
    }
}
