//! The worth of more or less memory in words, and rules that would help.

use std::collections::BTreeSet;

use larder_base::text::{count, counted, size};
use larder_hub::overview::keys::NodeCurve;
use larder_hub::overview::model::{Advice, CurvePoint, Load, PrefixRow, Series, SuggestedRule};
use larder_store::hit_ratio_curve::forecast::{
    FACTORS, LIMIT_MIN_BYTES, Obstacle, PRESENT, Prediction,
};

/// A smaller difference of hit ratios would be shown as 0.0 points.
const DIFFERENCE_MIN: f64 = 0.0005;
/// A step of the curve is a *cliff* if it gains at least this much, and is this many times as steep
/// as the step before it. The curves of random reads only get flatter.
const CLIFF_GAIN_MIN: f64 = 0.1;
const CLIFF_STEEPNESS_MIN: f64 = 3.0;
/// A cache that is less full and evicts nothing has enough memory.
const ROOMY_PERCENT_MAX: f64 = 90.0;
/// Most suggested rules.
const RULES_MAX: usize = 5;
/// A TTL is suggested for at least this many keys, if nine tenths of them have none.
const KEYS_WITHOUT_TTL_MIN: u64 = 1000;
/// The suggested TTL: a day.
const TTL_SECONDS: u64 = 86_400;
/// GUARD is suggested for at least this many repeated misses, if they are a hundredth of the
/// misses.
const REPEATED_MISSES_MIN: u64 = 20;
/// Characters besides letters and digits that mean nothing within double quotes, to shells and to
/// redis-cli.
const SAFE_CHARACTERS: &str = ":_-./@#=+,{}|~ ";

/// The advice for all nodes together. Each point of the curve is for the same multiple of every
/// node's limit. Its sizes are the sums, unless they are to be those of the node `sized_by`.
pub(crate) fn advise<'a>(
    curves: impl Iterator<Item = &'a NodeCurve>,
    sized_by: Option<&NodeCurve>,
    prefixes: &[PrefixRow],
) -> Advice {
    let curves: Vec<&NodeCurve> = curves.collect();
    let rules = suggest_rules(prefixes);
    let prediction = match combine(&curves) {
        Ok(prediction) => prediction,
        Err(obstacle) => {
            return Advice {
                sentences: vec![explain(obstacle)],
                rules,
                ..Advice::default()
            };
        }
    };

    let limit_bytes: f64 = match sized_by {
        Some(node) => node.limit_bytes as f64,
        None => curves.iter().map(|curve| curve.limit_bytes as f64).sum(),
    };
    let curve: [CurvePoint; FACTORS.len()] = std::array::from_fn(|at| CurvePoint {
        factor: FACTORS[at],
        limit_bytes: (limit_bytes * FACTORS[at]) as u64,
        hit_ratio: prediction.hit_ratios[at],
    });

    let mut sentences = describe(&curve);
    if has_cliff(&curve)
        && let Some(keys) = curves
            .iter()
            .find_map(|node| node.policy.strip_suffix("-lru"))
    {
        sentences.push(format!(
            "The hit ratio would jump with more memory, as it does if keys are read in a loop that is larger than \
             the cache. LRU has no hits in such a loop. Try `CONFIG SET maxmemory-policy {keys}-lfu`, which \
             keeps a part of it."
        ));
    }
    if prediction.is_rough {
        sentences.push(
            "The sample is small or young, so these numbers may be off by a few points.".into(),
        );
    }

    Advice {
        curve: curve.into(),
        sentences,
        rules,
        ..Advice::default()
    }
}

/// The sentences for an advice without a curve: how full the cache is, and how many reads it has
/// had. `total` and `hour` are those of all nodes.
pub(crate) fn describe_use(total: &Load, hour: &Series) -> Vec<String> {
    if total.limit_bytes == 0 {
        return Vec::new();
    }
    let percent = total.used_bytes as f64 / total.limit_bytes as f64 * 100.0;
    let mut fullness = format!(
        "The cache is {percent:.0} % full: {} of {}.",
        size(total.used_bytes),
        size(total.limit_bytes)
    );
    if percent < ROOMY_PERCENT_MAX && hour.evictions.iter().all(|evictions| *evictions == 0) {
        fullness += " More memory would gain nothing now.";
    }
    let reads = hour
        .hits
        .iter()
        .chain(&hour.misses)
        .copied()
        .fold(0, u64::saturating_add);
    vec![
        fullness,
        format!("It has had {} in the last hour.", counted(reads, "read")),
    ]
}

/// The mean of the nodes, by their reads. Nodes with few reads hardly count, so the others need not
/// wait for them.
fn combine(curves: &[&NodeCurve]) -> Result<Prediction, Obstacle> {
    let obstacle = curves
        .iter()
        .filter_map(|curve| curve.prediction.err())
        .min();
    if let Some(obstacle) = obstacle.filter(|&obstacle| obstacle != Obstacle::FewReads) {
        return Err(obstacle);
    }
    let predictions = || curves.iter().filter_map(|curve| curve.prediction.ok());
    let reads_per_second: f64 = predictions().map(|node| node.reads_per_second).sum();
    if !reads_per_second.is_normal() {
        return Err(Obstacle::FewReads);
    }
    let hits = |at: usize| {
        predictions()
            .map(|node| node.hit_ratios[at] * node.reads_per_second)
            .sum::<f64>()
    };
    Ok(Prediction {
        hit_ratios: std::array::from_fn(|at| hits(at) / reads_per_second),
        reads_per_second,
        is_rough: obstacle.is_some() || predictions().any(|node| node.is_rough),
    })
}

fn explain(obstacle: Obstacle) -> String {
    let reason = match obstacle {
        Obstacle::NoLimit => "memory has no limit. Set `maxmemory`",
        Obstacle::OtherPolicy => {
            "it needs an LRU or LFU policy. Set `maxmemory-policy` to `allkeys-lru`"
        }
        Obstacle::SmallLimit => &format!(
            "`maxmemory` leaves no room for a sample. A node needs {}",
            size(LIMIT_MIN_BYTES)
        ),
        Obstacle::LargeValues => {
            "too few keys fit into the memory. A node needs room for about 10,000"
        }
        Obstacle::FewReads => {
            "it rests on a small sample of the keys, and those have had too few reads so far"
        }
    };
    format!("There is no prediction of the hit ratio, because {reason}.")
}

/// Whether the curve has a cliff beyond the present size.
fn has_cliff(curve: &[CurvePoint; FACTORS.len()]) -> bool {
    let gain = |at: usize| curve[at + 1].hit_ratio - curve[at].hit_ratio;
    let slope = |at: usize| gain(at) / (curve[at + 1].factor - curve[at].factor);
    (PRESENT..curve.len() - 1)
        .any(|at| gain(at) >= CLIFF_GAIN_MIN && slope(at) >= CLIFF_STEEPNESS_MIN * slope(at - 1))
}

/// The present hit ratio, the cost of less memory and the gain of more.
fn describe(curve: &[CurvePoint; FACTORS.len()]) -> Vec<String> {
    let [quarter, half, three_quarters, _, _, double, quadruple] = *curve;
    let present = curve[PRESENT];
    let bytes = |point: CurvePoint| size(point.limit_bytes.abs_diff(present.limit_bytes));
    let difference = |point: CurvePoint| (point.hit_ratio - present.hit_ratio).abs();
    let points = |point: CurvePoint| format!("{:.1} points", difference(point) * 100.0);

    let less = if difference(quarter) < DIFFERENCE_MIN {
        format!(
            "A quarter of the memory, {}, would give the same hit ratio.",
            size(quarter.limit_bytes)
        )
    } else {
        // The operator needs the smallest reduction of memory that lowers the hit ratio.
        let (near, far) = if difference(half) < DIFFERENCE_MIN {
            (half, quarter)
        } else {
            (three_quarters, half)
        };
        format!(
            "{} less would cost {} of hit ratio, and {} less would cost {}.",
            bytes(near),
            points(near),
            bytes(far),
            points(far)
        )
    };

    let more = if difference(quadruple) < DIFFERENCE_MIN {
        "More memory would gain nothing.".into()
    } else {
        format!(
            "{} more would gain {}, and {} more would gain {}.",
            bytes(double),
            points(double),
            bytes(quadruple),
            points(quadruple)
        )
    };

    let now = format!(
        "The hit ratio is {:.1} % with {}.",
        present.hit_ratio * 100.0,
        size(present.limit_bytes)
    );
    vec![now, less, more]
}

/// Rules for the first prefixes that need one.
fn suggest_rules(rows: &[PrefixRow]) -> Vec<SuggestedRule> {
    let names_databases = rows.iter().any(|row| row.db != 0);
    let mut seen = BTreeSet::new();
    let mut rules = Vec::new();
    for row in rows {
        let Some(prefix) = rule_prefix(&row.prefix) else {
            continue;
        };
        if rules.len() < RULES_MAX && seen.insert((row.db, prefix)) {
            rules.extend(suggest_rule(
                &total_of(rows, row.db, prefix),
                names_databases,
            ));
        }
    }
    rules
}

/// The start of a sampled prefix up to its first identifier. `None` if a rule for it would hold for
/// all keys, or if it is not safe to paste: clients choose the names.
pub(super) fn rule_prefix(sampled: &str) -> Option<&str> {
    let prefix = sampled.split('*').next()?;
    let is_safe = prefix
        .chars()
        .all(|char| char.is_alphanumeric() || SAFE_CHARACTERS.contains(char));
    (is_safe && prefix.ends_with(':')).then_some(prefix)
}

/// The sum of the rows for which a rule with this prefix would hold.
fn total_of(rows: &[PrefixRow], db: usize, prefix: &str) -> PrefixRow {
    let mut total = PrefixRow {
        prefix: prefix.into(),
        db,
        ..PrefixRow::default()
    };
    for row in rows
        .iter()
        .filter(|row| row.db == db && row.prefix.starts_with(prefix))
    {
        total.keys += row.keys;
        total.keys_without_ttl += row.keys_without_ttl;
        total.misses += row.misses;
        total.repeated_misses += if row.is_guarded {
            0
        } else {
            row.repeated_misses
        };
        total.is_guarded |= row.is_guarded;
    }
    total
}

fn suggest_rule(row: &PrefixRow, names_database: bool) -> Option<SuggestedRule> {
    let prefix = &row.prefix;
    let has_stampedes = row.repeated_misses >= REPEATED_MISSES_MIN.max(row.misses / 100);
    // Keys that are never missed are probably not cached from a source, and must not expire.
    let lacks_ttls =
        row.misses > 0 && row.keys_without_ttl >= KEYS_WITHOUT_TTL_MIN.max(row.keys / 10 * 9);
    if !has_stampedes && !lacks_ttls {
        return None;
    }

    let mut reasons = Vec::new();
    let mut command = format!("PREFIX SET \"{prefix}\"");
    if names_database {
        command += &format!(" DB {}", row.db);
    }

    if has_stampedes {
        reasons.push(format!(
            "About {} loads for \"{prefix}\" were needless, because several clients missed a key at once. With GUARD, \
             one client loads it and the others wait.",
            count(row.repeated_misses)
        ));
    }
    // A rule inherits nothing, so it must repeat a GUARD that holds now.
    if has_stampedes || row.is_guarded {
        command += " GUARD yes";
    }
    if lacks_ttls {
        reasons.push(format!(
            "About {} keys with \"{prefix}\" have no TTL, so an outdated value can stay for ever. If they are cached \
             strings, give them a day.",
            count(row.keys_without_ttl)
        ));
        command += &format!(" TTL {TTL_SECONDS}");
    }

    Some(SuggestedRule {
        reason: reasons.join(" "),
        command,
    })
}

#[cfg(test)]
mod tests {
    use super::{NodeCurve, advise};
    use larder_hub::overview::model::PrefixRow;
    use larder_store::hit_ratio_curve::forecast::{Obstacle, Prediction};

    fn node(hit_ratios: [f64; 7], reads_per_second: f64) -> NodeCurve {
        let prediction = Ok(Prediction {
            hit_ratios,
            reads_per_second,
            is_rough: false,
        });
        NodeCurve {
            limit_bytes: 4 << 30,
            policy: "allkeys-lru".into(),
            prediction,
        }
    }

    fn commands(rows: &[PrefixRow]) -> Vec<String> {
        advise([].into_iter(), None, rows)
            .rules
            .into_iter()
            .map(|rule| rule.command)
            .collect()
    }

    fn stampeded(prefix: &str) -> PrefixRow {
        PrefixRow {
            prefix: prefix.into(),
            misses: 500,
            repeated_misses: 100,
            ..PrefixRow::default()
        }
    }

    #[test]
    fn nodes_count_by_their_reads() {
        let nodes = [
            node([0.6, 0.7, 0.796, 0.8, 0.82, 0.84, 0.88], 300.0),
            node([1.0; 7], 100.0),
        ];
        assert_eq!(
            advise(nodes.iter(), None, &[]).sentences,
            [
                "The hit ratio is 85.0 % with 8 GB.",
                "2 GB less would cost 0.3 points of hit ratio, and 4 GB less would cost 7.5 points.",
                "8 GB more would gain 3.0 points, and 24 GB more would gain 6.0 points."
            ]
        );
    }

    #[test]
    fn a_cliff_under_lru_names_the_lfu_policy_for_the_same_keys() {
        let advice = |policy: &str, hit_ratios| {
            let curve = NodeCurve {
                policy: policy.into(),
                ..node(hit_ratios, 1.0)
            };
            advise([curve].iter(), None, &[]).sentences.concat()
        };
        let short_loop = [0.0, 0.0, 0.0, 0.0, 1.0, 1.0, 1.0];
        let long_loop_beside_hot_keys = [0.4, 0.45, 0.48, 0.5, 0.52, 0.53, 0.9];
        let uniform = [0.06, 0.12, 0.19, 0.25, 0.37, 0.5, 1.0];
        let fitting_loop = [0.0, 0.0, 0.0, 1.0, 1.0, 1.0, 1.0];

        assert!(advice("allkeys-lru", short_loop).contains("allkeys-lfu"));
        assert!(advice("volatile-lru", long_loop_beside_hot_keys).contains("volatile-lfu"));
        assert!(!advice("allkeys-lfu", short_loop).contains("loop"));
        assert!(!advice("allkeys-lru", uniform).contains("loop"));
        assert!(!advice("allkeys-lru", fitting_loop).contains("loop"));
    }

    #[test]
    fn only_a_node_with_few_reads_is_left_out() {
        let with = |obstacle| {
            let other = NodeCurve {
                prediction: Err(obstacle),
                ..node([0.0; 7], 0.0)
            };
            advise([node([0.9; 7], 1.0), other].iter(), None, &[])
        };
        assert!(with(Obstacle::FewReads).sentences[3].contains("may be off"));
        assert!(with(Obstacle::NoLimit).curve.is_empty());
    }

    #[test]
    fn a_rule_ends_before_an_identifier_and_is_safe_to_paste() {
        let names = [
            "user:*:cart:",
            "user:*:",
            "*:a:",
            "",
            "$(reboot):",
            "a\":",
            "a`b`:",
            "a\\x0a:",
            "a!:",
        ];
        assert_eq!(
            commands(&names.map(stampeded)),
            ["PREFIX SET \"user:\" GUARD yes"]
        );
    }

    #[test]
    fn a_ttl_is_suggested_for_all_keys_under_the_rule_or_not_at_all() {
        let lasting = PrefixRow {
            db: 2,
            keys: 5000,
            keys_without_ttl: 5000,
            is_guarded: true,
            ..stampeded("a:*:b:")
        };
        let expiring = PrefixRow {
            prefix: "a:*:c:".into(),
            keys_without_ttl: 0,
            ..lasting.clone()
        };
        assert_eq!(
            commands(std::slice::from_ref(&lasting)),
            ["PREFIX SET \"a:\" DB 2 GUARD yes TTL 86400"]
        );
        assert!(commands(&[lasting, expiring]).is_empty());
    }
}
