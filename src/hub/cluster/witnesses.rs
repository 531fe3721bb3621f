//! Questions of the gateway to the [witnesses](larder_cluster::slot_table::witnesses), and their
//! statements.
//!
//! Questions are numbered. The control thread asks each member on behalf of all questions so far,
//! so one statement serves many reads. A statement counts only for the questions that were put
//! before the member was asked.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use larder_base::lock::Mutex;
use larder_cluster::id::NodeId;
use larder_cluster::slot_table::witnesses::Statement;

/// The members that a question is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    Voters,
    Members,
}

/// The last statement of each member, with the number of the last question that it counts for.
#[derive(Debug, Default)]
pub struct Statements(BTreeMap<NodeId, (u64, Statement)>);

impl Statements {
    /// The statement of a member, if it counts for this question.
    pub fn of(&self, id: NodeId, question: u64) -> Option<&Statement> {
        self.0
            .get(&id)
            .filter(|(last, _)| *last >= question)
            .map(|(_, statement)| statement)
    }
}

/// Connects the workers, which put questions, with the task that asks the members.
#[derive(Debug, Default)]
pub struct Witnesses {
    last_question: AtomicU64,
    last_for_members: AtomicU64,
    has_question: Notify,
    statements: watch::Sender<Statements>,
    /// For each member that owes a statement, the monotonic time at which it was first asked.
    asked_ns: Mutex<BTreeMap<NodeId, u64>>,
}

impl Witnesses {
    /// Puts a question. Returns its number.
    pub fn ask(&self, audience: Audience) -> u64 {
        let question = self.last_question.fetch_add(1, Ordering::AcqRel) + 1;
        if audience == Audience::Members {
            self.last_for_members.fetch_max(question, Ordering::AcqRel);
        }
        self.has_question.notify_one();
        question
    }

    /// Follows the statements.
    pub fn subscribe(&self) -> watch::Receiver<Statements> {
        self.statements.subscribe()
    }

    /// Waits until a question was put since the last call. For one task.
    pub async fn wait_for_question(&self) {
        self.has_question.notified().await;
    }

    /// Number of the last question that a voter, or any member, must answer; 0 for none.
    pub fn last_question(&self, audience: Audience) -> u64 {
        match audience {
            Audience::Voters => self.last_question.load(Ordering::Acquire),
            Audience::Members => self.last_for_members.load(Ordering::Acquire),
        }
    }

    /// Records that a member is being asked, at this monotonic time.
    pub fn record_request(&self, id: NodeId, now_ns: u64) {
        self.asked_ns.lock().entry(id).or_insert(now_ns);
    }

    /// The time for which a member has owed a statement.
    pub fn silence_of(&self, id: NodeId, now_ns: u64) -> Duration {
        Duration::from_nanos(
            self.asked_ns
                .lock()
                .get(&id)
                .map_or(0, |asked_ns| now_ns.saturating_sub(*asked_ns)),
        )
    }

    /// Records the statement of a member that was asked after `question`.
    pub fn record(&self, id: NodeId, question: u64, statement: Statement) {
        self.asked_ns.lock().remove(&id);
        self.statements
            .send_modify(|statements| drop(statements.0.insert(id, (question, statement))));
    }

    /// Forgets the statements of former members.
    pub fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.asked_ns.lock().retain(|id, _| is_member(*id));
        self.statements.send_if_modified(|statements| {
            statements.0.retain(|id, _| is_member(*id));
            false
        });
    }
}
