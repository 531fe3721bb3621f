//! Models of the cluster's rules for a model checker. With all rules, no fault is reachable.
//! Without any one of them a fault must be reachable, or the model would prove nothing.
//!
//! By default each exploration ends after [`bound`] states, breadth first, so that all of them take
//! seconds. The following command explores all states up to a number of ticks. A lease can expire
//! on a slow clock after 3 ticks. That takes three minutes on one core and 4 GB for 17 million
//! states.
//! ```text
//! LARDER_MODEL_DEPTH=3 cargo test --test model -- --nocapture --test-threads 1 all_rules
//! ```

mod absences;
mod bootstrap;
mod copies;
mod gateway_order;
mod journals;
mod lease_times;
mod leases;
mod local_copies;
mod replicas;
mod reservations;
mod retries;
mod succession;

use std::fmt::Debug;
use std::hash::Hash;
use std::time::Instant;

use absences::Absences;
use bootstrap::{ColdStart, Names};
use copies::{Copies, Scenario};
use gateway_order::{GatewayOrder, Mistake, Request};
use journals::Journals;
use larder_cluster_rules::gateway_request_order::failure::{Failure, RequestClass};
use larder_cluster_rules::slot_copy_states::CopyState;
use lease_times::LeaseTimes;
use leases::Leases;
use local_copies::LocalCopies;
use replicas::Replicas;
use reservations::Reservations;
use retries::Retries;
use stateright::{Checker, Expectation, HasDiscoveries, Model};
use succession::Succession;

/// Largest number of generated states in a bounded exploration, including repeated ones.
const STATES_MAX: usize = 1_500_000;
/// Ticks of a bounded exploration. A lease can expire on a slow clock within this time.
const TICKS: u8 = 3;

/// The number of ticks for an unbounded exploration, if requested.
fn depth() -> Option<u8> {
    let text = std::env::var("LARDER_MODEL_DEPTH").ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|error| panic!("LARDER_MODEL_DEPTH {text}: {error}")),
    )
}

/// The number of states in a bounded exploration: [`STATES_MAX`] with `LARDER_TEST_FULL=1`, and
/// otherwise a quarter.
fn bound() -> usize {
    if std::env::var_os("LARDER_TEST_FULL").is_some() {
        STATES_MAX
    } else {
        STATES_MAX / 4
    }
}

/// Explores `model`. Returns a violated property with the actions that lead there, and the states
/// that should be reachable but were not found.
fn explore<M>(
    name: &str,
    model: M,
    states_max: Option<usize>,
) -> (Option<String>, Vec<&'static str>)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let begun = Instant::now();
    let builder = model.checker().finish_when(HasDiscoveries::AnyFailures);
    let builder = match states_max {
        Some(states_max) => builder.target_state_count(states_max),
        None => builder,
    };
    let checker = builder.spawn_bfs().join();
    let found = checker.discoveries();
    let mut broken = None;
    let mut unreached = Vec::new();
    for property in checker.model().properties() {
        match (property.expectation, found.get(property.name)) {
            (Expectation::Always, Some(path)) => {
                broken = Some(format!(
                    "{}: {:?}",
                    property.name,
                    path.clone().into_actions()
                ));
            }
            (Expectation::Sometimes, None) => unreached.push(property.name),
            _ => {}
        }
    }
    let unique = checker.unique_state_count();
    let generated = checker.state_count();
    println!(
        "{name}: {unique} states, {generated} generated, depth {}, {:?}",
        checker.max_depth(),
        begun.elapsed()
    );
    (broken, unreached)
}

/// Checks that no fault is reachable, and that all expected states are.
fn holds<M>(name: &str, model: M)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    holds_within(name, model, depth().is_none().then_some(bound()));
}

/// Like [`holds`], with a bound of its own. Without one, all expected states must be found.
fn holds_within<M>(name: &str, model: M, states_max: Option<usize>)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let (broken, unreached) = explore(name, model, states_max);
    assert_eq!(broken, None, "{name}");
    assert!(
        unreached.is_empty() || states_max.is_some(),
        "{name}: never {unreached:?}"
    );
}

/// Checks that a fault is reachable.
fn breaks<M>(name: &str, model: M)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let (broken, _) = explore(name, model, Some(20 * STATES_MAX));
    let Some(violation) = broken else {
        panic!("without {name} no fault is reachable");
    };
    println!("{name} violates this: {violation}");
}

#[test]
fn leases_and_migrations_are_safe_with_all_rules() {
    let all = |ticks, restarts, moves| Leases {
        without: None,
        ticks,
        restarts,
        moves,
    };
    match depth() {
        Some(ticks) => {
            holds("leases", all(ticks, 0, false));
            holds("leases and a restart", all(ticks, 1, false));
            holds("moves and a restart", all(0, 1, true));
            holds("moves while time goes on", all(1, 0, true));
        }
        None => {
            holds("leases", all(TICKS, 0, false));
            holds("moves", all(0, 0, true));
            holds("moves and a restart", all(0, 1, true));
            holds("leases, moves and a restart", all(TICKS, 1, true));
        }
    }
}

#[test]
fn a_new_leader_knows_of_earlier_leases_with_all_rules() {
    let all = |campaigns, changes_voters| Succession {
        without: None,
        campaigns,
        changes_voters,
    };
    holds_within("leaders in a row", all(3, false), None);
    holds_within("leaders and new voters", all(2, true), None);
}

#[test]
fn each_kind_of_contact_with_a_leader_is_necessary() {
    use succession::Rule;
    for rule in [Rule::Answer, Rule::OwnConfirmation, Rule::Start, Rule::Vote] {
        breaks(
            &format!("{rule:?}"),
            Succession {
                without: Some(rule),
                campaigns: 1,
                changes_voters: false,
            },
        );
    }
}

#[test]
fn each_lease_rule_is_necessary() {
    use leases::Rule;
    let without = |rule, ticks, restarts, moves| {
        let model = Leases {
            without: Some(rule),
            ticks,
            restarts,
            moves,
        };
        breaks(&format!("{rule:?}"), model);
    };
    without(Rule::LeaseCheck, TICKS, 0, false);
    without(Rule::Margin, TICKS, 0, false);
    without(Rule::StampAtSend, TICKS, 0, false);
    without(Rule::ConfirmedGrant, TICKS, 0, false);
    without(Rule::TableInGrant, TICKS, 0, false);
    without(Rule::NewLeaderWaits, TICKS, 0, false);
    without(Rule::ClearBeforeServe, TICKS, 0, false);
    without(Rule::HoldBeforeCommit, 0, 0, true);
    without(Rule::ResumeByLog, 0, 0, true);
    without(Rule::Incarnation, 0, 1, false);
}

/// A primary and a replica in sync. The table changes twice.
const PAIR: Replicas = Replicas {
    without: None,
    nodes: 2,
    in_sync: 0b10,
    tables: 3,
    writes: 2,
    crashes: 0,
    deaths: 1,
    has_slow_commands: false,
};

/// A primary and two replicas in sync.
const TRIO: Replicas = Replicas {
    nodes: 3,
    in_sync: 0b110,
    writes: 1,
    deaths: 2,
    ..PAIR
};

#[test]
fn replicas_keep_acknowledged_writes_with_all_rules() {
    holds_within("replicas", PAIR, None);
    holds("two replicas in sync", TRIO);
    holds(
        "replicas and a restart",
        Replicas {
            tables: 4,
            crashes: 1,
            ..PAIR
        },
    );
    if depth().is_none() {
        holds("replicas, six tables", Replicas { tables: 6, ..PAIR });
        holds(
            "two replicas",
            Replicas {
                nodes: 3,
                tables: 5,
                deaths: 2,
                ..PAIR
            },
        );
    }
}

#[test]
fn a_replica_may_acknowledge_the_writes_that_it_queues() {
    let slow = Replicas {
        has_slow_commands: true,
        ..PAIR
    };
    holds_within("a queue and a crash", Replicas { crashes: 1, ..slow }, None);
    holds(
        "two queues",
        Replicas {
            has_slow_commands: true,
            ..TRIO
        },
    );

    let without = Some(replicas::Rule::DrainBeforeServing);
    breaks("DrainBeforeServing", Replicas { without, ..slow });
}

#[test]
fn each_replication_rule_is_necessary() {
    use replicas::Rule;
    for rule in [
        Rule::WaitForAll,
        Rule::LeaseAtReply,
        Rule::FenceStream,
        Rule::WaitUntilShrunk,
        Rule::WaitBeforeGrow,
        Rule::SyncBeforeGrow,
        Rule::InSyncOnly,
        Rule::KnownDecision,
        Rule::HoldBeforeHandOver,
        Rule::WaitAfterHandOver,
        Rule::TrustTheTable,
        Rule::ResumeByLog,
    ] {
        breaks(
            &format!("{rule:?}"),
            Replicas {
                without: Some(rule),
                tables: 4,
                ..PAIR
            },
        );
    }
    for rule in [Rule::AloneAfterPromotion, Rule::AllEqualAtHandOver] {
        breaks(
            &format!("{rule:?}"),
            Replicas {
                without: Some(rule),
                ..TRIO
            },
        );
    }
}

const TWO_FAULTS: Absences = Absences {
    without: None,
    replicas: 0,
    faults: 2,
};

#[test]
fn a_list_is_never_wrong_after_absences_with_all_rules() {
    for replicas in [0, 1] {
        let model = Absences {
            replicas,
            ..TWO_FAULTS
        };
        holds_within(&format!("absences, {replicas} replicas"), model, None);
    }
}

#[test]
fn each_absence_rule_is_necessary() {
    use absences::Rule;
    for rule in [
        Rule::Wait,
        Rule::NoMerge,
        Rule::PurgeBeforeServing,
        Rule::StopBeforeSnapshot,
        Rule::LastSnapshotOnly,
    ] {
        breaks(
            &format!("{rule:?}"),
            Absences {
                without: Some(rule),
                ..TWO_FAULTS
            },
        );
    }
    for rule in [Rule::KeepStoppedCopies, Rule::RemoveBeforeWrite] {
        breaks(
            &format!("{rule:?}"),
            Absences {
                without: Some(rule),
                replicas: 1,
                ..TWO_FAULTS
            },
        );
    }
}

const DISKS: &[bool] = &[true; 3];
const NO_DISKS: &[bool] = &[false; 3];
const MIXED: &[bool] = &[true, true, false];
/// Five nodes, so that a majority can exclude one that knows of the cluster.
const ONE_WITHOUT_DISK: &[bool] = &[false, true, true, true, true];

#[test]
fn bootstrap_creates_one_cluster_with_all_rules() {
    let all = |durable, expect, restarts, rounds| {
        let name = format!("bootstrap, disks {durable:?}, {expect} expected, {restarts} restarts");
        holds(
            &name,
            ColdStart {
                without: None,
                durable,
                expect,
                names: Names::OneForEach,
                restarts,
                rounds,
                bootstrapped: false,
            },
        );
    };
    all(DISKS, 3, 0, 2);
    all(DISKS, 1, 1, 1);
    all(NO_DISKS, 3, 1, 1);
    all(MIXED, 1, 1, 1);
    let model = ColdStart {
        without: None,
        durable: ONE_WITHOUT_DISK,
        expect: 1,
        names: Names::OneForEach,
        restarts: 1,
        rounds: 1,
        bootstrapped: true,
    };
    holds("bootstrap, cluster already exists", model);
    for durable in [DISKS, MIXED] {
        for names in [Names::NextUnresolved, Names::OneForAll] {
            let model = ColdStart {
                durable,
                names,
                bootstrapped: false,
                ..model
            };
            holds(&format!("bootstrap, {names:?}, disks {durable:?}"), model);
        }
    }
}

#[test]
fn each_bootstrap_rule_is_necessary() {
    use bootstrap::Rule;
    let without = |rule, durable, expect, restarts, rounds, bootstrapped| {
        let names = match rule {
            Rule::CountUnresolved => Names::NextUnresolved,
            Rule::CountSilent => Names::OneForAll,
            _ => Names::OneForEach,
        };
        let model = ColdStart {
            without: Some(rule),
            durable,
            expect,
            names,
            restarts,
            rounds,
            bootstrapped,
        };
        breaks(&format!("{rule:?}"), model);
    };
    without(Rule::OnePromise, DISKS, 3, 0, 2, false);
    without(Rule::CountSilent, DISKS, 1, 0, 1, false);
    without(Rule::FreedByProposer, DISKS, 3, 0, 2, false);
    without(Rule::CurrentRound, DISKS, 3, 0, 2, false);
    without(Rule::SeedsMajority, DISKS, 1, 0, 1, false);
    without(Rule::CountUnresolved, NO_DISKS, 1, 1, 1, false);
    without(Rule::LastingMajority, NO_DISKS, 3, 1, 1, false);
    without(Rule::AskTheDisk, DISKS, 3, 1, 1, false);
    without(Rule::Doubt, ONE_WITHOUT_DISK, 1, 1, 1, true);
}

#[test]
fn the_states_of_a_copy_keep_each_acknowledged_write() {
    for scenario in [Scenario::Recovery, Scenario::Restarts, Scenario::HandOver] {
        holds_within(
            &format!("copies, {scenario:?}"),
            Copies {
                mistake: None,
                scenario,
            },
            None,
        );
    }
}

#[test]
fn a_wrong_transition_of_a_copy_is_found() {
    use CopyState::{
        CatchingUp, Comparing, Counted, Detached, InSync, Inherited, Missed, NoCopy, Proposed,
        Ready, Resumed, Unusable,
    };
    for mistake in [
        [NoCopy, Counted, Ready],
        [NoCopy, Inherited, NoCopy],
        [Counted, CatchingUp, Ready],
        [Ready, Proposed, Ready],
        [Proposed, InSync, Ready],
        [InSync, Detached, NoCopy],
        [Inherited, Detached, NoCopy],
        [Detached, Missed, Detached],
        [Detached, Unusable, NoCopy],
        [Detached, Resumed, InSync],
        [Resumed, Comparing, InSync],
        [Comparing, Resumed, InSync],
        [Unusable, Missed, Unusable],
    ] {
        let (broken, _) = explore(
            "copies",
            Copies {
                mistake: Some(mistake),
                scenario: Scenario::NewReplica,
            },
            None,
        );
        assert!(broken.is_some(), "{mistake:?}");
    }
}

#[test]
fn a_returning_copy_needs_only_the_journaled_keys() {
    holds_within("journals", Journals { without: None }, None);
}

#[test]
fn each_rule_of_the_journals_is_needed() {
    for rule in journals::Rule::ALL {
        breaks(
            &format!("{rule:?}"),
            Journals {
                without: Some(rule),
            },
        );
    }
}

#[test]
fn a_replica_takes_a_slot_over_with_all_keys_or_none() {
    holds_within("local copies", LocalCopies, None);
}

#[test]
fn a_lease_ends_at_its_holder_first_if_the_clocks_differ_by_a_tenth() {
    holds_within("times of leases", LeaseTimes::new(10), None);
    breaks("similar clocks", LeaseTimes::new(15));
}

/// Pipelines for the model of the gateway, with the slots of each request.
const PIPELINES: [&[Request]; 7] = {
    use gateway_order::Command::{Eval, Flush, Get, Mget, Mset, Pop, Set};
    [
        &[(Set, &[0]), (Set, &[0]), (Get, &[0])],
        &[(Get, &[0]), (Set, &[0]), (Eval, &[0])],
        &[(Set, &[1]), (Set, &[0]), (Pop, &[0])],
        &[(Set, &[0]), (Mset, &[1, 0]), (Get, &[0])],
        &[(Mget, &[0, 1]), (Set, &[0])],
        &[(Mget, &[0, 1]), (Mget, &[1, 0])],
        &[(Flush, &[0, 1]), (Get, &[1])],
    ]
};

#[test]
fn the_gateway_keeps_the_order_of_each_slot() {
    let is_full = std::env::var_os("LARDER_TEST_FULL").is_some();
    for requests in PIPELINES {
        // The pipeline of split reads has millions of states.
        let is_large = requests
            .iter()
            .all(|request| request.0 == gateway_order::Command::Mget);
        let model = GatewayOrder {
            requests,
            faults: 2,
            mistake: None,
        };
        let states_max = (is_large && !is_full).then(bound);
        holds_within(&format!("{requests:?}"), model, states_max);
    }
}

#[test]
fn a_mistake_in_the_order_of_the_gateway_is_found() {
    for (mistake, pipeline) in [
        (Mistake::IgnoreNewOwner, 0),
        (Mistake::IgnoreNewLink, 1),
        (Mistake::IgnoreLinkKind, 1),
        (Mistake::PassErrorOn, 2),
        (Mistake::IgnoreAcknowledgement, 0),
        (Mistake::ForgetRefusal, 0),
        (Mistake::RunHereUnasked, 0),
        (Mistake::IgnoreSpans, 3),
        (Mistake::IgnoreSpans, 4),
        (Mistake::KeepLaterReads, 5),
        (Mistake::ClaimOnlySentParts, 6),
        (Mistake::MissLeavingAfterBadInput, 0),
        (Mistake::IgnoreSilenceOfLentLinks, 3),
        (Mistake::EndClaimWithRequest, 2),
        (Mistake::ClosePausedClient, 0),
    ] {
        let model = GatewayOrder {
            requests: PIPELINES[pipeline],
            faults: 2,
            mistake: Some(mistake),
        };
        breaks(&format!("{mistake:?}"), model);
    }
}

#[test]
fn requests_over_several_slots_are_serializable_and_all_end() {
    use reservations::Actor::{HandOver, Plain, SplitRead, Transaction};
    use reservations::Mistake::{IgnoreAge, KeepAfterConflict, RunEarly, WaitInAnyOrder};
    const RING: &[reservations::Actor] = &[
        Transaction(&[0, 2]),
        Transaction(&[2, 1]),
        Transaction(&[1, 0]),
    ];
    const MIXED: &[reservations::Actor] = &[
        Transaction(&[0, 2]),
        Transaction(&[2, 0]),
        Plain(0),
        HandOver(&[0, 1]),
    ];
    const READ: &[reservations::Actor] = &[
        Transaction(&[0, 2]),
        Transaction(&[2, 0]),
        SplitRead(&[0, 2]),
    ];

    let model = |actors, mistake| Reservations { actors, mistake };
    for actors in [RING, MIXED, READ] {
        holds_within(&format!("{actors:?}"), model(actors, None), None);
    }
    for mistake in [KeepAfterConflict, WaitInAnyOrder, RunEarly, IgnoreAge] {
        breaks(&format!("{mistake:?}"), model(READ, Some(mistake)));
    }
}

#[test]
fn the_gateway_repeats_only_what_is_safe() {
    use RequestClass::{AllSlots, BlockedWrite, Read, Watched, Write};
    let watched = Watched { writes: true };
    for class in [
        Read,
        BlockedWrite,
        Write,
        watched,
        Watched { writes: false },
        AllSlots,
    ] {
        holds_within(
            &format!("{class:?}"),
            Retries {
                class,
                mistake: None,
            },
            None,
        );
    }
    for (class, failure) in [
        (Write, Failure::Lost),
        (Write, Failure::MayStillRun),
        (BlockedWrite, Failure::MayStillRun),
        (watched, Failure::NotServed),
    ] {
        breaks(
            &format!("the rule for {class:?}"),
            Retries {
                class,
                mistake: Some(failure),
            },
        );
    }
}
