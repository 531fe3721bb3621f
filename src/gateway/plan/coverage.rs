//! The gateway's side of a command that [covers slots](larder_command::core::cover): asks the
//! owners of the missing slots in rounds, each with the latest slot table, until every slot is
//! covered once.
//!
//! Slots that a node has not covered, because it is unreachable or has refused, are asked for
//! again. The command fails when the [hold](Hold) of a missing slot ends. That hold begins with the
//! last round that has covered slots.
//!
//! The slot of an unused database need not be covered. Each node is asked for it all the same,
//! because this node may be the last to learn of its first use.

use std::collections::BTreeMap;
use std::mem::take;

use super::merge::{MergeRule, UNEXPECTED_REPLY, read_bulk, read_integer, take_element};
use super::{PlannedPart, part};
use larder_base::clock::{RunTime, UnixTime};
use larder_base::limits::MIGRATION_PAUSE_MAX;
use larder_base::rng::Rng;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_set::SlotSet;

use larder_command::cluster::gateway::{Hold, PartTarget};
use larder_command::core::cover::{format_ranges, parse_ranges};
use larder_command::core::gateway_link::LinkMessage;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_hub::events::Removal;
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_framing::parse_array_header;

/// Progress of one command over all slots.
pub(crate) struct Coverage {
    request: OwnedArgs,
    /// The slots that no earlier round has covered.
    missing: SlotSet,
    /// The slots that each node was asked for in this round, in the order of the parts.
    asked: BTreeMap<NodeId, SlotSet>,
    /// The results for the covered slots.
    results: Vec<Vec<u8>>,
    /// The reply of a node that has ended the command.
    failure: Option<Vec<u8>>,
    /// The end of the first round, or of the last one that has covered slots.
    progressed_at: Option<RunTime>,
    /// Time of the first round. The sender sets it, and [`Self::record_removal`] takes it.
    pub began: Option<UnixTime>,
    /// A round has lacked the answer of an owner.
    pub has_met_outage: bool,
}

impl Coverage {
    /// Creates the state of a request for these slots that no node has received.
    pub(crate) fn new(args: Args<'_>, slots: SlotSet) -> Self {
        Self {
            request: args.to_owned(),
            missing: slots,
            asked: BTreeMap::new(),
            results: Vec::new(),
            failure: None,
            progressed_at: None,
            began: None,
            has_met_outage: false,
        }
    }

    /// Returns one part for each present owner of missing slots.
    pub(crate) fn begin_round(&mut self, view: &RoutingView) -> Vec<PlannedPart> {
        for slot in self.missing.iter() {
            if let Some(owner) = view.owner(slot).filter(|owner| owner.is_present()) {
                self.asked.entry(owner.id).or_default().insert(slot);
            }
        }
        let request: Vec<&[u8]> = self.request.as_args().iter().collect();
        let mut parts = Vec::new();
        let unused = self.unused_databases(view);
        for (node, slots) in &mut self.asked {
            *slots = slots.union(&unused);
            let ranges = format_ranges(slots);
            parts.push(part(
                PartTarget::Node(*node),
                Some(LinkMessage::Cover(Some(&ranges))),
                &request,
            ));
        }
        parts
    }

    /// Takes the replies to the parts of a round. Returns whether another round must follow.
    /// `may_wait` is [`Hold::check`].
    pub(crate) fn end_round<'a>(
        &mut self,
        replies: impl Iterator<Item = &'a [u8]>,
        view: &RoutingView,
        now: RunTime,
        may_wait: impl FnOnce(Hold) -> Result<(), Error>,
    ) -> bool {
        let mut answered = SlotSet::default();
        for (asked, reply) in take(&mut self.asked).into_values().zip(replies) {
            if let Some((covered, result)) =
                split_reply(reply).filter(|(slots, _)| slots.is_subset(&asked))
            {
                if !covered.is_empty() {
                    self.progressed_at = Some(now);
                }
                self.missing = self.missing.without(&covered);
                self.results.push(result.to_vec());
                answered = answered.union(&asked);
            } else if !reply.starts_with(b"-CLUSTERDOWN ") {
                self.failure = Some(reply.to_vec());
                return false;
            }
        }

        self.missing = self.missing.without(&self.unused_databases(view));
        let Some(first) = self.missing.iter().next() else {
            return false;
        };

        let since = *self.progressed_at.get_or_insert(now);
        let unanswered = self.missing.without(&answered).iter().next();
        self.has_met_outage |= unanswered.is_some();
        // An owner that answers without some of its slots has paused them for a migration. That is
        // no outage, so no hold is checked for as long as such a pause may last.
        if unanswered.is_none() && now < since + MIGRATION_PAUSE_MAX {
            return true;
        }

        let hold = Hold {
            target: PartTarget::Slot(unanswered.unwrap_or(first)),
            since,
        };
        self.failure = may_wait(hold)
            .err()
            .map(|error| format!("-{error}\r\n").into_bytes());
        self.failure.is_none()
    }

    /// The slots that no earlier round has covered.
    pub(crate) fn missing(&self) -> &SlotSet {
        &self.missing
    }

    /// The slots that are still missing after these replies of the present round.
    pub(crate) fn missing_after<'a>(&self, replies: impl Iterator<Item = &'a [u8]>) -> SlotSet {
        let mut missing = self.missing.clone();
        for (covered, _) in replies.filter_map(split_reply) {
            missing = missing.without(&covered);
        }
        missing
    }

    /// Records one event for a flush or a purge that has ended, unless no node has done its part.
    pub(crate) fn record_removal(&mut self, hub: &Hub, client: &Client) {
        let Some(began) = self.began.take().filter(|_| !self.results.is_empty()) else {
            return;
        };
        let keys = self
            .results
            .iter()
            .filter_map(|result| read_integer(result))
            .map(i64::unsigned_abs)
            .sum();
        hub.record_removal(
            client,
            Removal {
                request: self.request.as_args(),
                db: hub.keyspace.spread().number(),
                keys,
                began,
            },
        );
    }

    /// The missing slots of databases that were never used.
    fn unused_databases(&self, view: &RoutingView) -> SlotSet {
        self.missing
            .database_part()
            .without(&view.table.used_databases())
    }

    /// Writes the merged results, or an error unless all slots are covered.
    pub(crate) fn write(&self, merge_rule: &MergeRule, rng: &mut Rng, reply: &mut Reply) {
        match &self.failure {
            Some(error) if error.starts_with(b"-") => reply.relay(error),
            Some(_) => reply.error(&UNEXPECTED_REPLY),
            None if !self.missing.is_empty() => reply.error(&Error::SlotNotServed),
            None => merge_rule.write(
                &self.results.iter().map(Vec::as_slice).collect::<Vec<_>>(),
                rng,
                reply,
            ),
        }
    }
}

/// Splits the reply of a node into the covered slots and the result.
fn split_reply(reply: &[u8]) -> Option<(SlotSet, &[u8])> {
    let (2, at) = parse_array_header(reply)? else {
        return None;
    };
    let mut rest = &reply[at..];
    let slots = parse_ranges(read_bulk(take_element(&mut rest)?)?)?;
    Some((slots, rest))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use larder_cluster_rules::slot_table::examples::{member, table_of};
    use larder_resp::reply::Proto;

    /// The view of a table in which one node owns all slots.
    fn view_with_owner(number: u8) -> RoutingView {
        let mut table = table_of(1);
        table.members[0] = member(number);
        RoutingView::new(Arc::new(table), NodeId::default())
    }

    /// Runs DBSIZE in rounds a second apart, each with a reply or none, and returns the reply to
    /// the client. A hold lasts three seconds.
    fn run(rounds: &[(&RoutingView, &str)]) -> String {
        let mut coverage = Coverage::new(
            OwnedArgs::from_slices(&["DBSIZE"]).as_args(),
            SlotSet::hash_slots(),
        );
        for (number, (view, reply)) in rounds.iter().enumerate() {
            let replies = coverage
                .begin_round(view)
                .into_iter()
                .map(|_| reply.as_bytes());
            let next = rounds.get(number + 1);
            let next_view = next.map_or(*view, |(view, _)| view);
            let now = RunTime::ZERO + Duration::from_secs(number as u64);
            let may_wait = |hold: Hold| {
                if now < hold.since + Duration::from_secs(3) {
                    Ok(())
                } else {
                    Err(Error::ClusterDown)
                }
            };
            assert_eq!(
                coverage.end_round(replies, next_view, now, may_wait),
                next.is_some()
            );
        }
        let mut reply = Reply::new(Proto::Resp2);
        coverage.write(&MergeRule::Sum, &mut Rng::seeded(1), &mut reply);
        let mut bytes = Vec::new();
        reply.take_into(&mut bytes);
        String::from_utf8(bytes).expect("text")
    }

    #[test]
    fn a_command_succeeds_only_if_each_slot_is_covered_once() {
        const NONE: &str = "*2\r\n$0\r\n\r\n:0\r\n";
        const LOW: &str = "*2\r\n$3\r\n0-9\r\n:1\r\n";
        const HIGH: &str = "*2\r\n$8\r\n10-16383\r\n:2\r\n";
        const DOWN: &str = "-CLUSTERDOWN no lease\r\n";
        let first = &view_with_owner(1);
        let second = &view_with_owner(2);
        let unowned = &RoutingView::new(Arc::default(), NodeId::default());
        assert_eq!(
            run(&[(first, LOW), (first, NONE), (first, DOWN), (second, HIGH)]),
            ":3\r\n"
        );
        assert!(run(&[(first, DOWN); 4]).starts_with("-CLUSTERDOWN"));
        assert_eq!(run(&[(first, "-NOPERM no\r\n")]), "-NOPERM no\r\n");
        assert!(run(&[(first, LOW), (second, LOW)]).starts_with("-ERR another node"));
        assert!(run(&[(first, ":3\r\n")]).starts_with("-ERR another node"));
        assert!(run(&[(first, NONE); 6]).starts_with("-CLUSTERDOWN"));
        assert_eq!(
            run(&[(first, LOW), (unowned, ""), (second, HIGH)]),
            ":3\r\n"
        );
    }
}
