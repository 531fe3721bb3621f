//! Tests of a stream, with a real log and a replica that only counts its changes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::messages::IN_FLIGHT_BYTES_MAX;
use super::{ACKNOWLEDGEMENT_TIMEOUT, KEEPALIVE, MESSAGE_BYTES, ShareTime, Stream, StreamSlots};
use crate::replication::changesets::{changes, parts};
use crate::rpc::numbers::{AttachmentNumber, ChangesetId, MessageNumber};
use larder_base::slot::{Slot, slot_of};
use larder_cache_policy::eviction_policy::Policy;
use larder_cluster_rules::slot_set::SlotSet;
use larder_store::compression::{Mode, STRING_BYTES_MAX};
use larder_store::db::{ExpiryUpdate, NewString};
use larder_store::key::ShardMap;
use larder_store::keyspace::Keyspace;
use larder_store::replication::changeset::ChangesetNumber;
use larder_store::shard_set::ShardSet;

const SECOND: Duration = Duration::from_secs(1);

/// A primary with one shard and two replicated slots. The replica of the stream has only the first
/// one.
struct Scene {
    keyspace: Keyspace,
    stream: Stream,
    slots: [Slot; 2],
    now: ShareTime,
    /// Number of applied messages of the present stream.
    messages: u64,
    /// Changes that the replica has received, by slot.
    received: BTreeMap<Slot, usize>,
    /// The last atomic batch that the replica has applied.
    applied: Option<ChangesetNumber>,
}

fn stream_slots(keyspace: &Keyspace, copies: &[Slot], counted: &[Slot]) -> StreamSlots {
    let set_of = |slots: &[Slot]| SlotSet::from_iter(slots.iter().copied());
    StreamSlots::new(keyspace.shard_map(), &set_of(copies), &set_of(counted))
}

impl Scene {
    fn new() -> Self {
        let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::NoEviction, 0, 1, 0);
        let slots = ["a", "b"].map(|key| slot_of(key.as_bytes()));
        let numbers = slots.map(|slot| keyspace.shard_map().slot_in_shard(slot));
        let first = keyspace.lock(0).log_slots(&numbers);
        let mut stream = Stream::new(1, ShareTime::default());
        stream.hold(0, first);
        stream.join(stream_slots(&keyspace, &slots[..1], &[]));
        stream.open(AttachmentNumber(1), &[]);
        drop(stream.take_applied());
        let received = BTreeMap::new();
        Self {
            keyspace,
            stream,
            slots,
            now: ShareTime::default(),
            messages: 0,
            received,
            applied: None,
        }
    }

    /// Writes a key and seals the changeset. Returns its number.
    fn write(&mut self, key: &str, length: usize) -> ChangesetNumber {
        self.set(key, length);
        self.keyspace.lock(0).seal().expect("a change").number
    }

    fn set(&mut self, key: &str, length: usize) {
        let key = self.keyspace.shard_map().key(key.as_bytes());
        let value = vec![b'v'; length];
        let mut shard = self.keyspace.lock(0);
        let db = shard.db(0);
        let found = db.peek(&key);
        let value = NewString {
            bytes: &value,
            raw: false,
        };
        db.set_string(&key, found, value, ExpiryUpdate::Clear, 0)
            .expect("room");
    }

    fn sealed(&self) -> ChangesetNumber {
        self.keyspace.lock(0).log_position().expect("a log").next()
    }

    /// Sends the next message. The replica receives it, unless it is lost. Returns the length of
    /// its payload.
    fn send(&mut self, is_lost: bool) -> Option<usize> {
        let sealed = [self.sealed()];
        let mut payload = Vec::new();
        let sequence = self.stream.next_sequence;
        let shards = &mut ShardSet::of(0);
        self.stream
            .next_message(&self.keyspace, &sealed, shards, self.now, &mut payload)
            .then_some(())?;
        if !is_lost {
            assert_eq!(sequence.0, self.messages, "the messages are numbered");
            self.messages += 1;
            let mut batch = Vec::new();
            for part in parts(&payload) {
                let part = part.expect("a valid part");
                batch.extend_from_slice(part.changes);
                if part.ends_batch {
                    self.applied = Some(part.number);
                }
            }
            for change in changes(&batch).map_while(|change| change) {
                *self.received.entry(change.0).or_default() += 1;
            }
        }
        Some(payload.len())
    }

    /// The replica acknowledges all messages. Returns the last changeset that counts as applied.
    fn acknowledge(&mut self) -> Option<ChangesetNumber> {
        self.stream
            .record_applied(MessageNumber(self.messages), self.now);
        self.stream.take_applied().last().map(|last| last.number)
    }

    fn reopen(&mut self) {
        let changesets = self.applied.map(|number| ChangesetId { shard: 0, number });
        let attachment = self.stream.attachment.expect("an open stream");
        self.stream.open(attachment.next(), changesets.as_slice());
        self.messages = 0;
    }
}

#[test]
fn a_replica_receives_only_changes_of_its_slots() {
    let mut scene = Scene::new();
    let other = scene.write("b", 1);
    assert_eq!(
        scene.send(false),
        None,
        "there is no message without changes"
    );
    assert_eq!(
        scene.acknowledge(),
        Some(other),
        "the changeset counts all the same"
    );
    scene.write("a", 1);
    assert!(scene.send(false).is_some());
    // This changeset counts when the message before it is applied.
    let last = scene.write("b", 1);
    assert_eq!(scene.send(false), None);
    assert!(scene.stream.awaits_replica());
    assert_eq!(scene.acknowledge(), Some(last));
    assert_eq!(scene.received, BTreeMap::from([(scene.slots[0], 1)]));
    assert!(!scene.stream.awaits_replica());
}

#[test]
fn lost_messages_are_sent_again() {
    let mut scene = Scene::new();
    scene.write("a", 1);
    assert!(scene.send(false).is_some());
    scene.write("a", 1);
    assert!(scene.send(true).is_some());
    // The response to the first message is lost, too.
    scene.reopen();
    let last = scene.write("a", 1);
    assert!(scene.send(false).is_some());
    assert_eq!(scene.acknowledge(), Some(last));
    assert_eq!(
        scene.received[&scene.slots[0]], 3,
        "each change has arrived once"
    );
}

#[test]
fn changesets_of_a_joining_slot_are_held() {
    let mut scene = Scene::new();
    let before = scene.write("a", 1);
    scene.stream.hold(0, before.next());
    scene.write("b", 1);
    assert!(
        !scene.stream.can_join(),
        "the replica lacks the first changeset"
    );
    assert!(scene.send(false).is_some());
    assert_eq!(scene.acknowledge(), Some(before));
    assert!(scene.stream.can_join());
    let joined = stream_slots(&scene.keyspace, &scene.slots, &[]);
    scene.stream.join(joined);
    assert!(scene.send(false).is_some());
    assert_eq!(
        scene.received,
        BTreeMap::from([(scene.slots[0], 1), (scene.slots[1], 1)])
    );
}

#[test]
fn a_repaired_key_delays_the_acknowledgement() {
    let mut scene = Scene::new();
    let first = scene.write("a", 1);
    assert!(scene.send(false).is_some());
    scene.stream.note_repair(ChangesetId {
        shard: 0,
        number: first.next(),
    });
    assert_eq!(scene.acknowledge(), None);
    assert!(!scene.stream.has_applied([0], &[first]));
    let repair = scene.write("a", 1);
    assert!(scene.send(false).is_some());
    assert_eq!(scene.acknowledge(), Some(repair));
    assert!(scene.stream.has_applied([0], &[repair]));
}

/// Otherwise, replies would leave although the replica could take the slot over with an old copy.
#[test]
fn no_changeset_counts_while_the_replica_lacks_a_counted_slot() {
    let mut scene = Scene::new();
    let lacking = stream_slots(&scene.keyspace, &scene.slots[..1], &scene.slots);
    scene.stream.set_slots(lacking);
    let changeset = scene.write("a", 1);
    assert!(scene.send(false).is_some());
    assert_eq!(scene.acknowledge(), None);
    assert!(scene.stream.has_applied([0], &[changeset]));
    let whole = stream_slots(&scene.keyspace, &scene.slots[..1], &scene.slots[..1]);
    scene.stream.set_slots(whole);
    assert_eq!(
        scene.acknowledge(),
        Some(changeset),
        "the slot table no longer lists the replica there"
    );
}

#[test]
fn long_changesets_are_split_and_wait_for_acknowledgements() {
    let mut scene = Scene::new();
    let changeset = scene.write("a", 2 * IN_FLIGHT_BYTES_MAX);
    let mut lengths = Vec::new();
    while scene.applied != Some(changeset) {
        match scene.send(false) {
            Some(length) => lengths.push(length),
            None => {
                assert!(lengths.iter().sum::<usize>() >= IN_FLIGHT_BYTES_MAX);
                assert_eq!(scene.acknowledge(), None, "the batch is incomplete");
                lengths.clear();
            }
        }
        assert!(lengths.iter().all(|length| *length < 2 * MESSAGE_BYTES));
    }
    assert_eq!(scene.acknowledge(), Some(changeset));
}

/// Sends the rest of an atomic batch, whose messages must have no dictionary. The next message
/// must have the stored bytes of the replica's dictionary.
fn expect_dictionary_after(scene: &mut Scene, changeset: ChangesetNumber) {
    assert_ne!(scene.applied, Some(changeset));
    while scene.applied != Some(changeset) {
        scene.acknowledge();
        assert!(scene.send(false).is_some());
        assert_eq!(scene.stream.dictionary, None);
    }

    scene.acknowledge();
    let next = scene.write("a", STRING_BYTES_MAX);
    assert!(scene.send(false).is_some_and(|length| length < 1_000));
    assert_eq!(scene.applied, Some(next));
    assert_eq!(scene.stream.dictionary, scene.keyspace.dictionary_name());
}

#[test]
fn the_dictionary_does_not_change_within_a_split_changeset() {
    let mut scene = Scene::new();
    scene.keyspace.set_compression(Mode::Always);
    let changeset = scene.write("a", STRING_BYTES_MAX);
    assert!(scene.send(false).is_some());

    scene.stream.replica_dictionary = scene.keyspace.dictionary_name();
    expect_dictionary_after(&mut scene, changeset);
}

#[test]
fn the_dictionary_does_not_change_between_the_changesets_of_an_atomic_batch() {
    let mut scene = Scene::new();
    scene.keyspace.set_compression(Mode::Always);
    // These strings stay plain, and each fills a changeset.
    scene.set("{a}1", STRING_BYTES_MAX + 1);
    scene.write("{a}2", STRING_BYTES_MAX + 1);
    while scene.send(false).is_some() {
        scene.acknowledge();
    }

    scene.stream.replica_dictionary = scene.keyspace.dictionary_name();
    let last = scene.keyspace.lock(0).seal().expect("the other key").number;
    expect_dictionary_after(&mut scene, last);
}

/// The replica forgets what it has named when a stream opens.
#[test]
fn a_new_stream_begins_with_plain_values() {
    let mut scene = Scene::new();
    scene.keyspace.set_compression(Mode::Always);
    scene.stream.replica_dictionary = scene.keyspace.dictionary_name();
    scene.write("a", 10_000);
    assert!(scene.send(true).is_some_and(|length| length < 1_000));

    scene.reopen();
    assert!(scene.send(false).is_some_and(|length| length > 10_000));
    assert_eq!(scene.stream.dictionary, None);
}

#[test]
fn a_replica_is_not_blamed_for_a_worker_that_sends_slowly() {
    let mut scene = Scene::new();
    scene.write("a", 32 * MESSAGE_BYTES);
    let sealed = [scene.sealed()];
    for seconds in 0..8 {
        assert!(scene.send(false).is_some());
        assert_eq!(
            scene.stream.measure_lag(&sealed, scene.now),
            seconds * SECOND
        );
        assert_eq!(
            scene.stream.measure_lag_of_replica(&sealed, scene.now),
            Duration::ZERO
        );
        scene.acknowledge();
        scene.now.0 += SECOND;
    }

    // Now the replica is always one message behind.
    assert!(scene.send(false).is_some());
    for seconds in 1..4 {
        scene.now.0 += SECOND;
        assert!(scene.send(false).is_some());
        scene
            .stream
            .record_applied(MessageNumber(scene.messages - 1), scene.now);
        assert_eq!(
            scene.stream.measure_lag_of_replica(&sealed, scene.now),
            seconds * SECOND
        );
    }
}

#[test]
fn an_idle_stream_sends_signs_of_life() {
    let mut scene = Scene::new();
    assert_eq!(scene.send(false), None);
    scene.now = ShareTime::default() + KEEPALIVE;
    assert_eq!(scene.send(false), Some(0));
    scene.now.0 += SECOND;
    assert_eq!(scene.send(false), None, "there is no response yet");
    let deadline = ShareTime::default() + KEEPALIVE + ACKNOWLEDGEMENT_TIMEOUT;
    assert!(!scene.stream.is_overdue(deadline));
    assert!(scene.stream.is_overdue(deadline + SECOND));
}

#[test]
fn a_replica_is_awaited_only_for_what_was_sent_to_it() {
    let mut scene = Scene::new();
    let changeset = scene.write("a", 1);
    let command = scene.keyspace.lock(0);
    let sealed = [changeset.next()];
    let stream = &mut scene.stream;
    let shards = &mut ShardSet::of(0);
    assert!(!stream.next_message(&scene.keyspace, &sealed, shards, scene.now, &mut Vec::new()));
    assert!(shards.is_empty(), "the caller tries again later");
    assert!(!stream.awaits_replica(), "the shard is locked");

    drop(command);
    assert!(scene.send(false).is_some());
    assert!(scene.stream.awaits_replica());

    scene.stream.open(AttachmentNumber(2), &[]);
    assert!(scene.stream.awaits_replica(), "a new stream is no progress");
}

#[test]
fn a_replica_that_is_too_far_behind_loses_its_slots() {
    let mut scene = Scene::new();
    let changeset = scene.write("a", 1);
    scene.keyspace.lock(0).release_changesets(changeset.next());
    assert_eq!(scene.send(false), None);
    assert!(scene.stream.lost_shard == Some(0) && !scene.stream.is_open());
    scene.stream.set_slots(StreamSlots::default());
    assert_eq!(scene.stream.first_needed(0), None);
}
