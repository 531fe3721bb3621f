//! Transactions with keys of several slots in the spread database: the gateway runs one transaction
//! for each slot, and puts the replies back in order. Other clients see all parts or none, but a
//! failure may end the transaction in its middle.
//!
//! A job queue writes a job, then pushes its id, and no failure may leave only the id. So the
//! parts run in [waves](Wave), each after all earlier parts have succeeded. A slot is in one part,
//! so its commands keep their order.
//!
//! Clients repeat a transaction after errors such as CLUSTERDOWN, some also if the error is in the
//! array. Once a part may have run, the reply is therefore an array, and the commands of failed
//! parts get the code ERR.

use std::collections::{BTreeMap, HashMap};

use smallvec::SmallVec;

use super::merge::{MergeRule, take_element};
use super::{PlannedPart, split};
use larder_base::rng::Rng;
use larder_base::slot::{Slot, slot_of};
use larder_cluster_rules::routing::RoutingView;
use larder_command::cluster::gateway::PartTarget;

use larder_command::core::key_positions;
use larder_command::core::registry::Command;
use larder_command::core::session::Transaction;
use larder_command::core::spec::flags::{DENYOOM, PUBSUB, READONLY, WRITE};
use larder_command::core::spec::handling::GatewayRule;
use larder_command::core::spec::{CommandGroup, Spec};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_framing::parse_array_header;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";
/// Start of the error for the commands of a part that has failed. The part's own error follows.
const FAILED: &[u8] =
    b"-ERR The transaction may have run in part. A slot of this command has failed: ";
/// Error for the commands of a part that was not sent.
const SKIPPED: &[u8] =
    b"-ERR The transaction may have run in part. A slot of this command was skipped, because another has failed\r\n";

/// The turn of a part, by its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wave {
    NoPushes,
    /// Its other writes may be those that the pushes of the next wave announce.
    PushesAndWrites,
    Pushes,
    /// The PUBLISH commands, which have no slot.
    Publications,
}

/// A transaction in parts.
pub(super) struct SplitTransaction {
    /// The parts of each wave.
    pub waves: Vec<Vec<PlannedPart>>,
    /// Takes the replies to the parts in the order of the waves. Those of skipped waves may be
    /// missing.
    pub merge_rule: MergeRule,
}

/// The parts that hold the replies to one queued command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplySource {
    parts: SmallVec<usize, 1>,
    merge_rule: MergeRule,
}

/// The commands of one slot, or the publications.
struct Part {
    planned: PlannedPart,
    has_push: bool,
    has_other_write: bool,
    has_only_publications: bool,
}

/// The parts in the order of their first commands.
#[derive(Default)]
struct Parts {
    list: Vec<Part>,
    places: HashMap<PartTarget, usize>,
}

impl SplitTransaction {
    /// Splits a transaction whose commands were admitted.
    pub(super) fn new(view: &RoutingView, transaction: &Transaction) -> Result<Self, Error> {
        let queue = || {
            transaction
                .queue
                .iter()
                .map(|(command, args)| (*command, args.as_args()))
        };
        let target_of = |command: &Command, args: Args<'_>| {
            key_positions::first_routing_arg(command.spec, args)
                .map(|at| PartTarget::Slot(slot_of(&args[at])))
        };
        let first_target = queue()
            .find_map(|(command, args)| target_of(command, args))
            .ok_or(Error::GatewayCrossSlot)?;

        // Publications leave from this node, so that the client's later ones cannot overtake them.
        // A node that has left the cluster or has stopped is no target.
        let publisher = view
            .table
            .member(view.node_id)
            .filter(|member| member.is_present())
            .map_or(first_target, |member| PartTarget::Node(member.id));

        let mut parts = Parts::default();
        let mut sources = Vec::with_capacity(transaction.queue.len());
        for (command, args) in queue() {
            let spec = command.spec;
            let mut source = ReplySource {
                parts: SmallVec::new(),
                merge_rule: MergeRule::AsIs,
            };
            // `split` fails for a malformed command. MULTI has queued such a command only if its
            // keys share a slot, so it goes there as a whole and gets its error there.
            if let GatewayRule::EachSlot(merge) = spec.gateway
                && let Ok(pieces) = split(command, merge, args)
            {
                source.merge_rule = pieces.merge_rule;
                for piece in pieces.parts {
                    source
                        .parts
                        .push(parts.add(piece.target, spec, |bytes| bytes.extend(&piece.bytes)));
                }
            } else {
                let without_keys = if spec.has(PUBSUB) {
                    publisher
                } else {
                    first_target
                };
                let target = target_of(command, args).unwrap_or(without_keys);
                source
                    .parts
                    .push(parts.add(target, spec, |bytes| args.encode_into(bytes)));
            }
            sources.push(source);
        }

        Ok(Self {
            waves: parts.into_waves(&mut sources),
            merge_rule: MergeRule::Transaction(sources),
        })
    }
}

impl Parts {
    /// Adds a command, which `encode` appends, to the part for `target`. Returns the place of that
    /// part.
    fn add(&mut self, target: PartTarget, spec: &Spec, encode: impl FnOnce(&mut Vec<u8>)) -> usize {
        let place = *self.places.entry(target).or_insert(self.list.len());
        if place == self.list.len() {
            let planned = PlannedPart {
                target,
                bytes: MULTI.to_vec(),
                requests: 2,
            };
            self.list.push(Part {
                planned,
                has_push: false,
                has_other_write: false,
                has_only_publications: true,
            });
        }

        let part = &mut self.list[place];
        encode(&mut part.planned.bytes);
        part.planned.requests += 1;
        // The commands of a script are unknown, so one that may write counts both as a push and as
        // another write.
        let may_do_both = spec.script.is_some() && !spec.has(READONLY);
        part.has_push |= is_push(spec) || may_do_both;
        part.has_other_write |= spec.has(WRITE) && !is_push(spec) || may_do_both;
        part.has_only_publications &= spec.has(PUBSUB);
        place
    }

    /// Ends the parts and sorts them into waves. Changes the places in `sources` to the new order.
    fn into_waves(self, sources: &mut [ReplySource]) -> Vec<Vec<PlannedPart>> {
        let mut new_places = vec![0; self.list.len()];
        let mut sorted: Vec<(usize, Part)> = self.list.into_iter().enumerate().collect();
        sorted.sort_by_key(|(_, part)| part.wave());
        let mut waves: BTreeMap<Wave, Vec<PlannedPart>> = BTreeMap::new();
        for (new_place, (old_place, mut part)) in sorted.into_iter().enumerate() {
            new_places[old_place] = new_place;
            part.planned.bytes.extend(EXEC);
            waves.entry(part.wave()).or_default().push(part.planned);
        }
        for place in sources.iter_mut().flat_map(|source| &mut source.parts) {
            *place = new_places[*place];
        }
        waves.into_values().collect()
    }
}

impl Part {
    fn wave(&self) -> Wave {
        if self.has_only_publications {
            Wave::Publications
        } else if !self.has_push {
            Wave::NoPushes
        } else if self.has_other_write {
            Wave::PushesAndWrites
        } else {
            Wave::Pushes
        }
    }
}

/// Returns whether a command publishes, or adds to a type on which other clients can wait.
fn is_push(spec: &Spec) -> bool {
    let can_be_awaited = matches!(
        spec.group,
        CommandGroup::List | CommandGroup::SortedSet | CommandGroup::Stream
    );
    spec.has(PUBSUB) || can_be_awaited && spec.has(WRITE | DENYOOM)
}

/// Returns whether a part with this reply has run. Errors of single commands do not count, as in
/// any transaction.
pub(crate) fn has_part_run(reply: &[u8]) -> bool {
    parse_array_header(reply).is_some()
}

/// Writes the reply to EXEC from the replies to the parts that were sent.
pub(super) fn write_replies(
    sources: &[ReplySource],
    parts: &[&[u8]],
    rng: &mut Rng,
    reply: &mut Reply,
) {
    // After these errors a part has certainly not run. If none has, the client may repeat the
    // transaction.
    let is_refused =
        |part: &&[u8]| part.starts_with(b"-CLUSTERDOWN ") || part.starts_with(b"-EXECABORT ");
    if let Some(first) = parts.first().filter(|_| parts.iter().all(is_refused)) {
        return reply.relay(first);
    }

    let mut results: Vec<Result<&[u8], Vec<u8>>> = Vec::with_capacity(parts.len());
    for part in parts {
        results.push(match parse_array_header(part) {
            Some((_, at)) => Ok(&part[at..]),
            None => Err([
                FAILED,
                part.strip_prefix(b"-").unwrap_or(b"unexpected reply\r\n"),
            ]
            .concat()),
        });
    }

    reply.array(sources.len());
    for source in sources {
        // Each part gives its element also if another has failed, so that the next command finds
        // its own.
        let mut elements = SmallVec::<&[u8], 1>::new();
        for &place in &source.parts {
            if let Some(Ok(rest)) = results.get_mut(place) {
                elements.extend(take_element(rest));
            }
        }

        let failure = source
            .parts
            .iter()
            .find_map(|&place| match results.get(place) {
                Some(result) => result.as_ref().err().map(Vec::as_slice),
                None => Some(SKIPPED),
            });
        match failure {
            Some(error) => reply.relay(error),
            None => source.merge_rule.write(&elements, rng, reply),
        }
    }
}

/// The one part of a transaction whose keys are all in `slot`.
pub(super) fn whole_transaction(slot: Slot, transaction: &Transaction) -> PlannedPart {
    let requests = transaction.queue.iter().map(|queued| queued.1.as_args());
    in_transaction(slot, requests)
}

/// One part that runs `requests` between MULTI and EXEC.
pub(super) fn in_transaction<'a>(
    slot: Slot,
    requests: impl ExactSizeIterator<Item = Args<'a>>,
) -> PlannedPart {
    let count = requests.len() as u32;
    let mut bytes = MULTI.to_vec();
    for args in requests {
        args.encode_into(&mut bytes);
    }
    bytes.extend(EXEC);

    PlannedPart {
        target: PartTarget::Slot(slot),
        bytes,
        requests: count + 2,
    }
}
