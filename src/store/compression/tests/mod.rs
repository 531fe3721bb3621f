//! Tests of compression within one keyspace. The model of the store and the random tests of
//! transfers compress, too.

pub(crate) mod elements;
mod offers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::codec::{BLOCK_BYTES_MAX, Encoder, STRING_BYTES_MAX};
use super::dictionary_exchange::Dictionaries;
use super::sample::{Sample, TRAINING_BYTES};
use super::training::{DICTIONARY_BYTES, train};
use super::values::{DetachedValue, Head};
use super::{Mode, State};
use crate::db::collections::EditOutcome;
use crate::db::{ExpiryUpdate, PlainString};
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace, PendingWork};
use crate::replication::tests::{START_MS, keyspace, set};
use crate::value::hash::Hash;
use crate::value::{Thresholds, Value};
use larder_base::rng::Rng;
use larder_cache_policy::eviction_policy::Policy;
use larder_cache_policy::prefix_rules::definition::parse_lines;
use larder_cache_policy::prefix_rules::lookup::{Rule, RuleSet};

const LIMIT_BYTES: u64 = 4 << 20;

fn token(number: u64) -> String {
    let mut rng = Rng::seeded(number);
    format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64())
}

/// A value of 300 bytes, of which only the token is unique.
fn session(number: u64) -> Vec<u8> {
    let text = format!(
        r#"{{"user":{number},"token":"{}","browser":"Mozilla/5.0 (X11; Linux x86_64; rv:{}.0) Gecko/20100101 Firefox",
        "settings":{{"language":"en","theme":"dark","newsletter":{},"time_zone":"Europe/Berlin"}},"cart":[],"roles":["customer"]}}"#,
        token(number),
        100 + number % 30,
        number.is_multiple_of(3)
    );
    text.into_bytes()
}

fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut rng = Rng::seeded(seed);
    (0..length).map(|_| rng.next_u64() as u8).collect()
}

fn cache(policy: Policy) -> Keyspace {
    let keyspace = keyspace(1, policy, 1);
    keyspace.set_limit_bytes(LIMIT_BYTES);
    keyspace.set_compression(Mode::Auto);
    keyspace
}

/// Writes keys as the load of a snapshot does, which trains on the calling thread.
fn import(keyspace: &Keyspace, prefix: &str, count: u64, value: impl Fn(u64) -> Vec<u8>) {
    for number in 0..count {
        let name = format!("{prefix}{number}");
        let value = value(number);
        let shard = keyspace.shard_map().key(name.as_bytes()).shard;
        keyspace.train_if_needed(value.len());
        keyspace
            .reclaimer(shard)
            .before_background_change(value.len())
            .expect("there is room");
        set(
            keyspace,
            name.as_bytes(),
            &value,
            ExpiryUpdate::Clear,
            START_MS,
        );
    }
}

fn get(keyspace: &Keyspace, name: &str) -> Option<Vec<u8>> {
    keyspace.with_key(0, name.as_bytes(), |db, key| {
        Some(db.plain_string(db.peek(key)?)?.to_vec())
    })?
}

fn is_compressed(keyspace: &Keyspace, name: &str) -> bool {
    let saved = keyspace.with_key(0, name.as_bytes(), |db, key| {
        db.expansion_bytes(db.peek(key).expect("it exists"))
    });
    saved.flatten().is_some()
}

fn maintain(keyspace: &Keyspace) {
    for shard in 0..keyspace.shards() {
        assert!(
            (0..100_000).any(|_| keyspace.maintain(shard, START_MS, true) == PendingWork::None)
        );
        keyspace.lock(shard).db(0).validate();
    }
}

fn set_rules(keyspace: &Keyspace, text: &str) {
    let rule = |(scope, options)| Rule {
        scope,
        options,
        is_configured: true,
        stats: Arc::default(),
    };
    keyspace.set_rules(&Arc::new(RuleSet::new(
        parse_lines(text)
            .expect("rules")
            .into_iter()
            .map(rule)
            .collect(),
    )));
}

#[test]
fn strings_of_all_lengths_survive() {
    let encoder =
        Encoder::new(&session(0), 0, &Arc::default(), 0).expect("any text is a dictionary");
    for length in [
        0,
        1,
        7,
        255,
        256,
        257,
        16_384,
        65_791,
        65_792,
        BLOCK_BYTES_MAX,
        BLOCK_BYTES_MAX + 1,
        BLOCK_BYTES_MAX + 2,
        2 * (BLOCK_BYTES_MAX + 1),
        STRING_BYTES_MAX - 1,
        STRING_BYTES_MAX,
    ] {
        let repeated: Vec<u8> = (0..).flat_map(session).take(length).collect();
        for plain in [repeated, vec![0; length], random_bytes(1, length)] {
            let mut block = encoder.compress(&plain).expect("it is not too long");
            let mut out = b"before".to_vec();
            assert!(encoder.dictionary.expand(block.content(), length, &mut out));
            assert!(out == [b"before", &plain[..]].concat(), "{length} bytes");

            // Another node gets the same bytes behind their head.
            let payload = block.with_head(&string_head(length).encode());
            let value = DetachedValue::parse(payload, &encoder.dictionary).expect("a valid head");
            assert!(matches!(value.expand(), Some(Value::Str(bytes)) if bytes == plain));
        }
    }
}

fn string_head(plain_bytes: usize) -> Head {
    Head {
        plain_bytes,
        dictionary: 0,
        is_object: false,
        is_hash: false,
    }
}

#[test]
fn a_long_string_of_another_length_than_its_head_has_is_unreadable() {
    const LENGTH: usize = 2 * BLOCK_BYTES_MAX;
    let encoder = Encoder::new(&[], 0, &Arc::default(), 0).expect("a dictionary may be empty");
    let block = encoder.compress(&vec![7; LENGTH]).expect("memory");
    let content = block.content();

    let truncated = &content[..content.len() - 1];
    let twice = content.repeat(2);
    for (content, length) in [
        (content, LENGTH - 1),
        (content, LENGTH + 1),
        (content, BLOCK_BYTES_MAX),
        (truncated, LENGTH),
        (&twice[..], LENGTH),
    ] {
        let mut out = b"before".to_vec();
        assert!(!encoder.dictionary.expand(content, length, &mut out));
        assert_eq!(out, b"before");
    }
}

#[test]
fn a_head_keeps_its_fields() {
    let fields = |head: Head| {
        let flags = [head.is_object, head.is_hash];
        (head.plain_bytes, head.dictionary, flags)
    };
    for plain_bytes in [
        0,
        1,
        BLOCK_BYTES_MAX,
        BLOCK_BYTES_MAX + 1,
        STRING_BYTES_MAX - 1,
        STRING_BYTES_MAX,
    ] {
        for bits in 0..32u8 {
            let head = Head {
                plain_bytes,
                dictionary: bits >> 2,
                is_object: bits & 1 != 0,
                is_hash: bits & 2 != 0,
            };
            let bytes = head.encode();
            assert_eq!(bytes.len(), 3 + usize::from(plain_bytes > BLOCK_BYTES_MAX));
            assert!(Head::split_off(&bytes[..bytes.len() - 1]).is_none());

            let payload = [&bytes[..], b"rest"].concat();
            let (decoded, rest) = Head::decode(&payload);
            assert_eq!((fields(decoded), rest), (fields(head), &b"rest"[..]));
        }
    }
}

#[test]
fn a_payload_from_outside_gets_the_local_number_and_must_be_within_the_bounds() {
    let encoder = Encoder::new(&[], 5, &Arc::default(), 0).expect("a dictionary may be empty");
    let number = |head: Head, content_bytes: usize| {
        let payload = [head.encode().to_vec(), vec![0; content_bytes]].concat();
        DetachedValue::parse(&payload, &encoder.dictionary).map(|value| value.head.dictionary)
    };
    let hash_head = |plain_bytes| Head {
        is_hash: true,
        ..string_head(plain_bytes)
    };
    let object_head = Head {
        is_object: true,
        ..string_head(100)
    };

    assert_eq!(number(string_head(STRING_BYTES_MAX), 4), Some(5));
    assert_eq!(number(hash_head(BLOCK_BYTES_MAX), 4), Some(5));
    assert_eq!(number(string_head(STRING_BYTES_MAX + 1), 4), None);
    assert_eq!(number(hash_head(BLOCK_BYTES_MAX + 1), 4), None);
    assert_eq!(number(string_head(100), 1_000), None);
    assert_eq!(number(object_head, 4), None);
}

#[test]
fn an_import_of_twice_the_limit_loses_no_key() {
    const KEYS: u64 = 26_000;
    for policy in [Policy::NoEviction, Policy::AllkeysLru] {
        let keyspace = cache(policy);
        import(&keyspace, "s:", KEYS, session);
        maintain(&keyspace);
        let stats = keyspace.compression_stats();
        assert_eq!(
            (stats.state, stats.values, stats.dictionaries),
            (State::On, KEYS, 1)
        );
        assert!(
            stats.plain_bytes > LIMIT_BYTES * 3 / 2 && keyspace.counted_bytes() < LIMIT_BYTES,
            "{stats:?}"
        );
        assert!(
            (0..KEYS).all(|number| get(&keyspace, &format!("s:{number}")) == Some(session(number)))
        );
    }
}

#[test]
fn values_that_do_not_shrink_get_no_dictionary() {
    let keyspace = cache(Policy::AllkeysLru);
    import(&keyspace, "r:", 10_000, |number| random_bytes(number, 600));
    maintain(&keyspace);
    let stats = keyspace.compression_stats();
    assert_eq!(
        (stats.state, stats.trainings, stats.dictionary_bytes),
        (State::Waiting, 1, 0)
    );
    assert!(keyspace.removals().evicted > 0);
}

#[test]
fn a_training_on_too_little_data_is_repeated() {
    let keyspace = keyspace(0, Policy::NoEviction, 1);
    keyspace.set_limit_bytes(LIMIT_BYTES);
    keyspace.set_compression(Mode::Yes);
    import(&keyspace, "short:", 40_000, |_| {
        b"too short to compress".to_vec()
    });
    import(&keyspace, "s:", 500, session);
    keyspace.train_if_needed(LIMIT_BYTES as usize);
    assert_eq!(keyspace.compression_stats().state, State::Waiting);
    import(&keyspace, "t:", 10_000, session);
    assert!(is_compressed(&keyspace, "t:9999"));
}

#[test]
fn random_values_do_not_stop_the_compression_of_others_of_their_size() {
    let keyspace = cache(Policy::AllkeysLru);
    import(&keyspace, "s:", 15_000, session);
    import(&keyspace, "r:", 1000, |number| random_bytes(number, 300));
    import(&keyspace, "t:", 2, session);
    assert!(
        is_compressed(&keyspace, "t:0")
            && is_compressed(&keyspace, "t:1")
            && !is_compressed(&keyspace, "r:0")
    );
}

#[test]
fn a_dictionary_has_no_part_of_a_token() {
    const KEYS: u64 = 2000;
    let keyspace = cache(Policy::AllkeysLru);
    import(&keyspace, "s:", KEYS, session);
    // The sample is larger than the store, so each key is drawn many times.
    let sample = Sample::draw(
        &keyspace,
        TRAINING_BYTES,
        BACKGROUND_LOCK_WAIT,
        &mut Rng::seeded(1),
    );
    assert!(sample.training.len() as u64 > KEYS * 3 / 4);
    let dictionary = train(&sample.training).expect("the sample suffices");
    let runs: std::collections::HashSet<&[u8]> = dictionary.windows(8).collect();
    assert!(runs.contains(&b"Mozilla/"[..]));
    for number in 0..KEYS {
        assert!(
            !token(number)
                .as_bytes()
                .windows(8)
                .any(|run| runs.contains(run)),
            "token {number}"
        );
    }
}

#[test]
fn a_new_rule_expands_its_keys_and_replaces_the_dictionary() {
    let keyspace = cache(Policy::AllkeysLru);
    import(&keyspace, "secret:", 100, session);
    import(&keyspace, "s:", 15_000, session);
    maintain(&keyspace);
    assert!(is_compressed(&keyspace, "secret:1"));
    set_rules(&keyspace, "secret: COMPRESS no");
    // A write of this size would fill the cache, so the training does not wait for a tick.
    keyspace.train_if_needed(LIMIT_BYTES as usize);
    maintain(&keyspace);
    let stats = keyspace.compression_stats();
    assert_eq!(
        (stats.values, stats.trainings, stats.dictionaries),
        (15_000, 2, 1)
    );
    assert_eq!(get(&keyspace, "secret:1"), Some(session(1)));
}

#[test]
fn a_write_that_cannot_wait_evicts_nothing_during_a_training() {
    let keyspace = cache(Policy::AllkeysLru);
    let _turn = keyspace.compression.turn.lock();
    for number in (0..20_000)
        .take_while(|_| keyspace.ledger.budget().excess() < LIMIT_BYTES.cast_signed() / 64)
    {
        keyspace
            .reclaimer(0)
            .before_write(0)
            .expect("there is room");
        set(
            &keyspace,
            format!("s:{number}").as_bytes(),
            &session(number),
            ExpiryUpdate::Clear,
            START_MS,
        );
    }
    assert!(keyspace.ledger.budget().excess() > 0);
    assert_eq!(keyspace.removals().evicted, 0);
}

/// A cache with a dictionary that edited hashes have taken above its limit. No sweep is under way.
fn cache_with_edited_hashes() -> Keyspace {
    let keyspace = cache(Policy::AllkeysLru);
    import(&keyspace, "s:", 16_000, session);
    maintain(&keyspace);

    let thresholds = Thresholds::default();
    for number in (0..20_000).take_while(|_| keyspace.ledger.budget().excess() <= 0) {
        keyspace.with_key(0, format!("h:{number}").as_bytes(), |db, key| {
            // A new hash is compressed at once, but an edited one stays uncompressed.
            for value in [Vec::new(), session(number)] {
                let found = db.peek(key);
                let edited = db.edit_value::<Hash, _>(key, found, START_MS, |hash| {
                    let expiry = ExpiryUpdate::Clear;
                    hash.set(b"data", &value, expiry, &thresholds, START_MS);
                    EditOutcome::changed(())
                });
                edited.expect("the arena has room");
            }
        });
    }

    assert!(keyspace.ledger.budget().excess() > 0);
    assert!(!keyspace.compression.has_work());
    keyspace
}

/// The timer asks for a training while a long script holds all shards.
#[test]
fn a_busy_shard_does_not_make_a_cache_evict_in_place_of_a_sweep() {
    let keyspace = cache_with_edited_hashes();
    let busy: Vec<_> = (0..keyspace.shards())
        .map(|shard| keyspace.lock(shard))
        .collect();
    assert!(!keyspace.needs_training(0));
    drop(busy);

    assert!(!keyspace.needs_training(0));
    let reclaimer = keyspace.reclaimer(0);
    reclaimer.before_write(0).expect("there is room");
    assert_eq!(keyspace.removals().evicted, 0);
}

/// The last sweep has ended after the write asked for a training, which would have begun the next.
#[test]
fn a_write_between_two_sweeps_evicts_nothing() {
    let keyspace = cache_with_edited_hashes();
    let reclaimer = keyspace.reclaimer(0);
    reclaimer.before_write(0).expect("there is room");
    assert_eq!(keyspace.removals().evicted, 0);
}

#[test]
fn a_saved_dictionary_is_used_if_the_room_is_needed_and_renewed_if_the_rules_differ() {
    const RULE: &str = "secret: COMPRESS no";
    const OTHER_RULE: &str = "s: COMPRESS no";
    let saved = cache(Policy::AllkeysLru);
    set_rules(&saved, RULE);
    import(&saved, "s:", 15_000, session);
    maintain(&saved);
    let fields = saved.saved_dictionaries().1;
    assert_eq!(fields.len(), 1);
    for (mode, limit_bytes, rule, is_adopted) in [
        (Mode::Auto, LIMIT_BYTES, RULE, true),
        (Mode::Yes, 0, RULE, true),
        (Mode::No, LIMIT_BYTES, RULE, false),
        (Mode::Auto, 0, RULE, false),
        (Mode::Auto, 8 * LIMIT_BYTES, RULE, false),
        (Mode::Auto, LIMIT_BYTES, OTHER_RULE, true),
    ] {
        let keyspace = keyspace(1, Policy::AllkeysLru, 1);
        keyspace.set_limit_bytes(limit_bytes);
        keyspace.set_compression(mode);
        set_rules(&keyspace, rule);
        Dictionaries::default().add(&fields[0], Some(&keyspace));
        keyspace.end_restore();
        assert_eq!(keyspace.compression.state.lock().is_tainted, rule != RULE);
        import(&keyspace, "t:", 1, session);
        assert_eq!(
            is_compressed(&keyspace, "t:0"),
            is_adopted,
            "{mode:?}, {limit_bytes} bytes, {rule}"
        );
        assert_eq!(get(&keyspace, "t:0"), Some(session(0)));
    }
}

#[test]
fn a_damaged_dictionary_changes_no_value() {
    /// The tables before the content are shorter.
    const DAMAGED_BYTES: usize = 200;
    let saved = cache(Policy::AllkeysLru);
    import(&saved, "s:", 15_000, session);
    let field = saved.saved_dictionaries().1.remove(0);
    let mut dictionaries = Dictionaries::default();
    dictionaries.add(&field[..10], Some(&saved));
    dictionaries.add(&[&field[..], &[0; DICTIONARY_BYTES]].concat(), Some(&saved));
    assert!(dictionaries.get(field[0]).is_none());
    let encoder = saved
        .compression
        .state
        .lock()
        .setting
        .encoder
        .clone()
        .expect("there is a dictionary");
    let plain = session(0);
    for at in 0..DAMAGED_BYTES {
        let mut content = encoder.dictionary.content.to_vec();
        content[at] ^= 1 << (at % 8);
        if let Some(damaged) = Encoder::new(&content, 0, &Arc::default(), 0)
            && let Some(block) = damaged.compress(&plain)
        {
            let mut out = Vec::new();
            let is_intact = damaged
                .dictionary
                .expand(block.content(), plain.len(), &mut out);
            assert!(!is_intact || out == plain, "byte {at}");
        }
    }
}

#[test]
fn a_sweep_is_no_change_and_frees_the_old_dictionaries() {
    let keyspace = keyspace(0, Policy::AllkeysLru, 1);
    let long = |number| [random_bytes(number, 20_000), vec![0; 60_000]].concat();
    import(&keyspace, "s:", 500, session);
    import(&keyspace, "long:", 3, long);
    let is_changed = Arc::new(AtomicBool::new(false));
    keyspace
        .lock(0)
        .db(0)
        .observers_mut()
        .watch(b"s:1", Arc::clone(&is_changed));
    keyspace.set_compression(Mode::Always);
    for _ in 0..20 {
        keyspace.change_test_dictionary();
        keyspace.maintain(0, START_MS, true);
    }
    maintain(&keyspace);
    let stats = keyspace.compression_stats();
    assert_eq!((stats.values, stats.dictionaries), (503, 1));
    assert!(keyspace.used_bytes() - keyspace.compression.bytes() < 400_000);
    assert!(!is_changed.load(Ordering::Relaxed));
    assert_eq!(get(&keyspace, "long:2"), Some(long(2)));
}

#[test]
fn a_damaged_compressed_value_is_a_miss_and_is_evicted() {
    let keyspace = keyspace(0, Policy::NoEviction, 1);
    keyspace.set_compression(Mode::Always);
    import(&keyspace, "s:", 500, session);
    maintain(&keyspace);
    for name in [&b"s:1"[..], b"s:2"] {
        keyspace.with_key(0, name, |db, key| {
            db.damage(db.peek(key).expect("it exists"))
        });
    }
    assert_eq!(get(&keyspace, "s:1"), None);
    assert_eq!(keyspace.compression_stats().unreadable_values, 1);
    maintain(&keyspace);
    assert_eq!((keyspace.entries(0), keyspace.removals().evicted), (498, 2));
    assert_eq!(get(&keyspace, "s:3"), Some(session(3)));
}

/// Reads a key as a client does. Returns its string, and whether that was hot.
fn read(keyspace: &Keyspace, name: &str) -> (Vec<u8>, bool) {
    let read = keyspace.with_key(0, name.as_bytes(), |db, key| {
        let plain = db.string(db.peek(key)?)?.read()?;
        Some((plain.to_vec(), matches!(plain, PlainString::Hot(_))))
    });
    read.flatten().expect("a readable string")
}

#[test]
fn hot_values_are_bounded_and_follow_writes_and_dictionaries() {
    let keyspace = Arc::new(keyspace(0, Policy::AllkeysLru, 1));
    keyspace.set_limit_bytes(LIMIT_BYTES);
    keyspace.set_compression(Mode::Always);
    for round in 0..400 {
        if round % 10 == 0 {
            keyspace.tick_compression(START_MS);
        }
        // These values have the same length in both forms, so each takes the cell of the one
        // before.
        let value = [random_bytes(round, 100), vec![0; 20_000]].concat();
        for name in ["same".to_owned(), format!("other:{round}")] {
            set(
                &keyspace,
                name.as_bytes(),
                &value,
                ExpiryUpdate::Clear,
                START_MS,
            );
            let reads = [(); 3].map(|()| read(&keyspace, &name));
            assert!(reads.iter().all(|(plain, _)| *plain == value));
            assert!(reads[2].1, "the third read expands {name} again");
        }
        maintain(&keyspace);
        assert!((20_000..2 << 20).contains(&keyspace.hot_values_bytes()));
    }
    assert_eq!(keyspace.compression_stats().dictionaries, 1);
    let hot = (0..300)
        .filter(|round| read(&keyspace, &format!("other:{round}")).1)
        .count();
    assert!(hot < 150, "a scan has made {hot} values hot");
}
