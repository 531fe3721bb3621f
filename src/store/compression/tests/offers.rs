//! Tests of the offers by which keyspaces converge on one dictionary.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{cache, get, import, maintain, session, set_rules, token};
use crate::compression::Mode;
use crate::compression::training::DICTIONARY_BYTES;
use crate::keyspace::Keyspace;
use crate::replication::tests::{START_MS, keyspace};
use larder_cache_policy::eviction_policy::Policy;

/// So many values fit into a cache only if they are compressed.
const KEYS: u64 = 15_000;
/// Bytes of an offer before the content of its dictionary.
const OFFER_HEAD_BYTES: usize = 25;
const RULE: &str = "secret: COMPRESS no";

/// A value that shares hardly any text with a session.
fn teaser(number: u64) -> Vec<u8> {
    let text = format!(
        "<article class='post post--teaser' data-post='{number}'><h2>A short history of chess</h2>\
         <a rel='author' href='/people/{}'>About the writer</a><p>Subscribers can read the whole \
         story.</p><nav><ul><li>Share</li><li>Print</li><li>Suggest a correction</li></ul></nav>",
        token(number)
    );
    text.into_bytes()
}

/// A cache that has trained a dictionary on its values.
fn trained(value: impl Fn(u64) -> Vec<u8>) -> Arc<Keyspace> {
    let keyspace = cache(Policy::AllkeysLru);
    import(&keyspace, "s:", KEYS, value);
    maintain(&keyspace);

    assert!(keyspace.dictionary_name().is_some());
    Arc::new(keyspace)
}

/// A keyspace with a dictionary that needs no training.
fn untrained(value: impl Fn(u64) -> Vec<u8>) -> Keyspace {
    let keyspace = keyspace(0, Policy::AllkeysLru, 1);
    import(&keyspace, "s:", 20, value);
    keyspace.set_compression(Mode::Always);
    keyspace
}

fn empty() -> Arc<Keyspace> {
    Arc::new(cache(Policy::AllkeysLru))
}

fn wait_for_trainer(keyspace: &Keyspace) {
    while keyspace.compression.has_trainer.load(Ordering::Acquire) {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Offers a dictionary, and waits for the decision and its sweep. Returns whether both keyspaces
/// have the same one now.
fn offer(from: &Keyspace, to: &Arc<Keyspace>) -> bool {
    assert!(to.consider_offer(&from.make_offer().expect("a dictionary")));
    wait_for_trainer(to);

    maintain(to);
    to.dictionary_name() == from.dictionary_name()
}

#[test]
fn an_empty_keyspace_takes_an_offer_and_passes_it_on() {
    let first = untrained(session);
    let second = empty();
    assert_eq!(second.make_offer(), None);

    assert!(offer(&first, &second));
    assert!(offer(&second, &empty()));
    let stats = second.compression_stats();
    assert_eq!((stats.dictionaries, stats.trainings), (1, 0));
    assert!(stats.dictionary_bytes > 0 && second.used_bytes() >= stats.dictionary_bytes);
}

#[test]
fn keyspaces_with_the_same_kind_of_values_converge_in_any_order() {
    for starts in [[0, KEYS], [KEYS, 0]] {
        let [first, second] = starts.map(|start| trained(|number| session(start + number)));
        assert_ne!(first.dictionary_name(), second.dictionary_name());

        assert!(offer(&first, &second) || offer(&second, &first));
        for (keyspace, start) in [first, second].into_iter().zip(starts) {
            assert_eq!(keyspace.compression_stats().dictionaries, 1);
            for number in 0..KEYS {
                let value = get(&keyspace, &format!("s:{number}"));
                assert_eq!(value, Some(session(start + number)));
            }
        }
    }
}

#[test]
fn keyspaces_with_different_values_keep_their_dictionaries() {
    let both = [trained(session), trained(teaser)];
    let names = || both.each_ref().map(|keyspace| keyspace.dictionary_name());
    let before = names();

    for _ in 0..3 {
        assert!(!offer(&both[0], &both[1]) && !offer(&both[1], &both[0]));
    }
    assert_eq!(names(), before);
    for keyspace in &both {
        assert_eq!(keyspace.compression_stats().dictionaries, 1);
    }
}

#[test]
fn a_keyspace_without_compression_takes_no_offer() {
    let target = empty();
    target.set_compression(Mode::No);

    assert!(!offer(&untrained(session), &target));
    assert_eq!(target.compression_stats().dictionary_bytes, 0);
}

#[test]
fn a_dictionary_that_may_have_exempt_values_is_refused() {
    let source = untrained(session);
    let target = empty();
    set_rules(&target, RULE);
    assert!(!offer(&source, &target), "the source lacks the rule");

    set_rules(&source, RULE);
    assert!(!offer(&source, &target), "it is older than the rule");

    source.change_test_dictionary();
    assert!(offer(&source, &target));
}

#[test]
fn a_flushed_keyspace_takes_no_offer_before_its_next_training() {
    let source = untrained(session);
    let target = empty();
    assert!(offer(&source, &target));

    // Any other node may have a dictionary with pieces of the same values.
    target.forget_dictionaries();
    assert!(!offer(&source, &target) && !offer(&untrained(teaser), &target));
    assert_eq!(target.compression_stats().dictionaries, 0);

    import(&target, "s:", KEYS, teaser);
    target.lock(0).take_db(0);
    target.lock(1).take_db(0);
    import(&target, "s:", 1_000, session);
    assert!(offer(&trained(session), &target));
}

#[test]
fn a_malformed_offer_changes_nothing() {
    /// The magic number of a trained dictionary, which must be followed by its tables.
    const MAGIC: [u8; 4] = 0xEC30_A437_u32.to_le_bytes();
    let intact = untrained(session).make_offer().expect("a dictionary");
    let target = empty();

    for length in 0..OFFER_HEAD_BYTES {
        assert!(!target.consider_offer(&intact[..length]), "{length} bytes");
    }
    assert!(!target.consider_offer(&[&intact[..], &[0; DICTIONARY_BYTES]].concat()));
    target.consider_offer(&[&intact[..OFFER_HEAD_BYTES], &MAGIC, &[0xFF; 100]].concat());

    assert_eq!(target.dictionary_name(), None);
    assert_eq!(target.compression_stats().dictionary_bytes, 0);
}

#[test]
fn the_memory_that_an_offer_claims_is_bounded() {
    let mut greedy = untrained(session).make_offer().expect("a dictionary");
    // The last number of the head is the memory of one thread's contexts.
    greedy[OFFER_HEAD_BYTES - size_of::<u64>()..OFFER_HEAD_BYTES].fill(0xFF);
    let target = empty();

    assert!(target.consider_offer(&greedy));
    assert!((1..2 << 20).contains(&target.compression_stats().dictionary_bytes));
}

/// A flush of a node leaves the copies of other nodes' keys, which go a little later.
#[test]
fn no_training_begins_just_after_a_flush() {
    let keyspace = trained(session);
    keyspace.set_compression(Mode::Yes);
    keyspace.tick_compression(START_MS);
    wait_for_trainer(&keyspace);
    keyspace.forget_dictionaries();

    let before = keyspace.compression_stats().trainings;
    for (passed_ms, trainings) in [(1_000, 0), (3_000, 1)] {
        keyspace.tick_compression(START_MS + passed_ms);
        wait_for_trainer(&keyspace);
        assert_eq!(keyspace.compression_stats().trainings - before, trainings);
    }
}
