//! Clients of gateways that send pipelines of mixed requests, and check each reply against an exact
//! model of their own keys. The simulation and the history checker both run them.
//!
//! - After a timeout, a client writes the same slots on a new connection to the same gateway. No
//!   old write may run after such a write.
//! - That order is not promised if the client leaves without waiting, if the gateway closes the
//!   connection, or if its node stands still. The client then only reads its keys once more, and
//!   takes new ones. It does the same if its keys may have too many different values.
//! - The only error is `CLUSTERDOWN`, and its request must not have run.

mod model;
mod requests;

use std::collections::VecDeque;
use std::task::Poll;

use larder::base::rng::Rng;

use crate::frame::Frame;
pub use model::Losses;
use model::SlotModel;
use requests::{Command, Form, Request, pick};

const CLIENTS: usize = 8;
const REQUESTS_MAX: usize = 40;
/// Number of slots that a client uses in the spread database, which is database 0.
const SPREAD_SLOTS: usize = 3;
/// Longest pause between two pipelines.
const PAUSE_MAX_MS: u64 = 400;
/// The times for which clients wait for the next reply. The order of writes needs 100 ms.
const TIMEOUTS_MS: [u64; 4] = [150, 250, 1_000, PATIENT_MS];
/// A timeout that outlasts `gateway-hold-timeout`.
const PATIENT_MS: u64 = 15_000;
/// One of so many pipelines is left after a random number of replies.
const LEAVING_ODDS: u64 = 8;

/// The cluster, as its clients see it.
pub trait Gateways {
    type Connection: Connection;

    fn now_ms(&self) -> u64;
    fn count(&self) -> usize;
    /// `None` if the node does not run.
    fn connect(&self, gateway: usize) -> Option<Self::Connection>;
    /// A number that grows while the node stands still.
    fn stalls(&self, gateway: usize) -> u64;
    /// The losses so far of the slot of the keys with this prefix.
    fn losses(&self, database: usize, prefix: &str) -> Losses;
}

/// A connection that never blocks. Dropping it closes it.
pub trait Connection {
    /// Sends each line as a request, all in one write. If the node has closed the connection,
    /// the next read shows that.
    fn send(&mut self, lines: &str);
    /// Takes the next reply; `None` if the node has closed the connection instead.
    fn poll_reply(&mut self) -> Poll<Option<Frame>>;
    /// Closes only the sending side.
    fn close_sending(&mut self);
}

/// A client's keys in one slot.
struct Keys {
    prefix: String,
    model: SlotModel,
    /// The losses when the last pipeline was sent. Each of its replies shows their effect.
    losses_at_send: Losses,
}

/// The rest of a pipeline.
struct Pipeline {
    requests: VecDeque<Request>,
    /// The replies before that of the next request: those of `SELECT`, `MULTI` and queued commands.
    preamble: VecDeque<&'static str>,
    /// The client leaves when only this number of requests has no reply.
    leaves_at: usize,
    timeout_ms: u64,
    last_reply_ms: u64,
    /// Whether it only reads the keys, before the client takes new ones.
    is_last_read: bool,
    has_refusal: bool,
}

pub struct PipelineClient<C> {
    number: usize,
    database: usize,
    rng: Rng,
    gateway: usize,
    connection: Option<C>,
    /// A connection that it has left, and on which the gateway can still write.
    half_closed: Option<C>,
    slots: Vec<Keys>,
    pipeline: Option<Pipeline>,
    next_send_ms: u64,
    /// [`Gateways::stalls`] before the oldest write without a reply was sent.
    stalls: u64,
    /// Whether the client will read all its keys, and then take new ones.
    pub is_closing_keys: bool,
    /// What has happened with these keys, for the message of a failure.
    log: Vec<String>,
    /// Number of requests whose replies were checked.
    pub checked: u64,
    /// Number of timeouts after which the client has written the same keys again.
    pub resumed: u64,
}

/// Clients of the spread database and of a whole one.
pub fn clients<C: Connection>(rng: &mut Rng) -> Vec<PipelineClient<C>> {
    let new_client = |number| PipelineClient {
        number,
        database: number % 2,
        rng: Rng::seeded(rng.next_u64()),
        gateway: 0,
        connection: None,
        half_closed: None,
        slots: Vec::new(),
        pipeline: None,
        next_send_ms: 0,
        stalls: 0,
        is_closing_keys: false,
        log: Vec::new(),
        checked: 0,
        resumed: 0,
    };
    (0..CLIENTS).map(new_client).collect()
}

impl<C: Connection> PipelineClient<C> {
    /// Takes the replies that have arrived, gives up, or sends the next pipeline. Panics on a wrong
    /// reply.
    pub fn act(&mut self, gateways: &impl Gateways<Connection = C>) {
        if self.slots.is_empty() {
            self.take_new_keys(gateways.count());
        }
        if let Some(pipeline) = self.pipeline.take() {
            self.receive(pipeline, gateways);
        } else if gateways.now_ms() >= self.next_send_ms {
            self.send(gateways);
        }
    }

    fn take_new_keys(&mut self, gateways: usize) {
        let is_spread = self.database == 0;
        for _ in 0..if is_spread { SPREAD_SLOTS } else { 1 } {
            let name = format!("{:x}", self.rng.next_u64());
            self.slots.push(Keys {
                prefix: if is_spread {
                    format!("{{{name}}}")
                } else {
                    name
                },
                model: SlotModel::new(is_spread),
                losses_at_send: Losses::default(),
            });
        }
        self.gateway = pick(&mut self.rng, gateways);
        self.connection = None;
        self.log.clear();
    }

    fn has_unanswered(&self) -> bool {
        self.slots.iter().any(|keys| keys.model.has_unanswered())
    }

    fn send(&mut self, gateways: &impl Gateways<Connection = C>) {
        if !self.has_unanswered() {
            self.stalls = gateways.stalls(self.gateway);
        }
        self.is_closing_keys |= self.stalls != gateways.stalls(self.gateway);
        self.is_closing_keys |= self
            .slots
            .iter()
            .any(|keys| keys.model.has_too_many_states());

        let is_new = self.connection.is_none();
        let connection = self.connection.take();
        let Some(mut connection) = connection.or_else(|| gateways.connect(self.gateway)) else {
            self.is_closing_keys |= self.has_unanswered();
            self.gateway = pick(&mut self.rng, gateways.count());
            return;
        };

        let mut pipeline = self.plan(gateways.now_ms());
        let prefixes: Vec<&str> = self.slots.iter().map(|keys| &*keys.prefix).collect();
        let mut lines = Vec::new();
        if is_new {
            lines.push(format!("SELECT {}", self.database));
            pipeline.preamble.push_back("OK");
        }
        lines.extend(pipeline.requests.iter().map(|one| one.lines(&prefixes)));
        pipeline.expect_next_request();

        for keys in &mut self.slots {
            keys.losses_at_send = gateways.losses(self.database, &keys.prefix);
        }
        connection.send(&lines.join("\n"));
        self.note(gateways, &format!("sends {}", pipeline.requests.len()));
        self.connection = Some(connection);
        self.pipeline = Some(pipeline);
    }

    /// Chooses the next pipeline.
    fn plan(&mut self, now_ms: u64) -> Pipeline {
        let mut pipeline = Pipeline {
            requests: VecDeque::new(),
            preamble: VecDeque::new(),
            leaves_at: 0,
            timeout_ms: PATIENT_MS,
            last_reply_ms: now_ms,
            is_last_read: self.is_closing_keys,
            has_refusal: false,
        };
        let slots = self.slots.len();
        if self.is_closing_keys {
            pipeline.requests.extend((0..slots).map(|slot| Request {
                form: Form::Transaction,
                commands: Command::READS.map(|read| (slot, read)).to_vec(),
            }));
            return pipeline;
        }

        let count = 1 + pick(&mut self.rng, REQUESTS_MAX);
        if self.has_unanswered() {
            self.resumed += 1;
            pipeline.requests.extend((0..slots).map(|slot| Request {
                form: Form::Single,
                commands: vec![(slot, Command::random_write(&mut self.rng))],
            }));
        } else {
            pipeline.timeout_ms = TIMEOUTS_MS[pick(&mut self.rng, TIMEOUTS_MS.len())];
            if self.rng.below(LEAVING_ODDS) == 0 {
                pipeline.leaves_at = 1 + pick(&mut self.rng, count);
            }
        }
        while pipeline.requests.len() < count {
            let request = Request::random(&mut self.rng, slots);
            pipeline.requests.push_back(request);
        }
        pipeline
    }

    fn receive(&mut self, mut pipeline: Pipeline, gateways: &impl Gateways<Connection = C>) {
        let now_ms = gateways.now_ms();
        let may_be_overtaken = !pipeline.is_last_read && self.has_unanswered();
        if may_be_overtaken && self.stalls != gateways.stalls(self.gateway) {
            return self.slots.clear();
        }

        while pipeline.requests.len() > pipeline.leaves_at {
            let connection = self.connection.as_mut().expect("it has sent a pipeline");
            match connection.poll_reply() {
                Poll::Ready(Some(reply)) => {
                    pipeline.last_reply_ms = now_ms;
                    self.take_reply(&mut pipeline, &reply, gateways);
                }
                Poll::Ready(None) => break,
                Poll::Pending if now_ms < pipeline.last_reply_ms + pipeline.timeout_ms => {
                    self.pipeline = Some(pipeline);
                    return;
                }
                Poll::Pending => {
                    self.note(gateways, "times out");
                    return self.leave(&pipeline);
                }
            }
        }

        if !pipeline.requests.is_empty() {
            self.note(gateways, "leaves, or its connection is closed");
            self.is_closing_keys = true;
            self.leave(&pipeline);
        } else if pipeline.is_last_read && !pipeline.has_refusal {
            self.is_closing_keys = false;
            self.slots.clear();
        } else {
            self.next_send_ms = now_ms + self.rng.below(PAUSE_MAX_MS);
        }
    }

    fn leave(&mut self, pipeline: &Pipeline) {
        // With TCP, a node can often write further replies before it learns of a whole close.
        self.half_closed = self.connection.take().filter(|_| self.rng.below(4) > 0);
        if let Some(connection) = &mut self.half_closed {
            connection.close_sending();
        }

        // The writes of two connections that have both left may run in any order.
        if self.has_unanswered() && !pipeline.is_last_read {
            return self.slots.clear();
        }
        for request in &pipeline.requests {
            self.log.push(format!("  no reply: {request:?}"));
            for (slot, keys) in self.slots.iter_mut().enumerate() {
                keys.model.leave(request.part(slot));
            }
        }
    }

    fn take_reply(&mut self, pipeline: &mut Pipeline, reply: &Frame, gateways: &impl Gateways) {
        if let Some(expected) = pipeline.preamble.pop_front() {
            if reply.to_string() != expected && !is_error(reply, "CLUSTERDOWN ") {
                self.fail(&format!("{reply} is not {expected}"));
            }
            return;
        }

        let request = pipeline.requests.pop_front().expect("one is unanswered");
        pipeline.expect_next_request();
        self.note(gateways, &format!("{request:?}: {reply}"));
        self.checked += 1;
        let is_refused = is_error(reply, "CLUSTERDOWN ") || is_error(reply, "EXECABORT ");
        pipeline.has_refusal |= is_refused;

        let count = request.commands.len();
        let replies = match (request.form, reply) {
            (Form::Single | Form::Mset, _) => vec![reply.clone(); count],
            (_, Frame::Array(items)) if items.len() == count => items.clone(),
            _ if is_refused => Vec::new(),
            _ => self.fail("the reply has the wrong form"),
        };
        for (slot, keys) in self.slots.iter_mut().enumerate() {
            let part = request.part(slot);
            let replies = request.in_slot(slot, replies.iter().cloned());
            let losses = gateways.losses(self.database, &keys.prefix);
            let has_other_parts = part.len() < count;
            if is_refused && request.form == Form::Mset && has_other_parts {
                keys.model.doubt(&part, losses);
            }
            let is_skipped = request.form == Form::Transaction
                && has_other_parts
                && replies.iter().all(|reply| is_error(reply, "ERR "));
            if part.is_empty() || is_refused || is_skipped {
                continue;
            }

            // The gateway may repeat a deletion, which then counts nothing.
            let may_be_repeated = request.form == Form::Single
                && matches!(part[..], [Command::Del { .. }])
                && *reply == Frame::Integer(0);
            let accepts = |expected: &[Frame]| may_be_repeated || expected == replies;
            if let Err(states) = keys.model.confirm(&part, losses, accepts) {
                self.fail(&format!("slot {slot} must have one of {states:?}"));
            }
            if !keys.model.has_unanswered() {
                keys.model.losses = keys.losses_at_send;
            }
        }
    }

    fn note(&mut self, gateways: &impl Gateways, what: &str) {
        let now_ms = gateways.now_ms();
        self.log
            .push(format!("{now_ms} ms, node {}: {what}", self.gateway));
    }

    fn fail(&self, what: &str) -> ! {
        let recent = &self.log[self.log.len().saturating_sub(4 * REQUESTS_MAX)..];
        panic!(
            "{}\nclient {} in database {} has a wrong reply: {what}",
            recent.join("\n"),
            self.number,
            self.database
        );
    }
}

impl Pipeline {
    fn expect_next_request(&mut self) {
        if let Some(request) = self.requests.front()
            && request.form == Form::Transaction
        {
            self.preamble.push_back("OK");
            self.preamble
                .extend(request.commands.iter().map(|_| "QUEUED"));
        }
    }
}

fn is_error(reply: &Frame, code: &str) -> bool {
    matches!(reply, Frame::Error(text) if text.starts_with(code))
}
