//! One client's pipeline at a gateway, whose [`Order`] is the production code. Between any two
//! steps a slot may move, a node may refuse a request, a link may break, and the client may leave.
//! It then writes again on a second connection.
//!
//! Each of two slots has one key. The model records what has really run there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use larder_base::slot::Slot;
use larder_cluster_rules::gateway_request_order::failure::{Action, Failure, RequestClass};
use larder_cluster_rules::gateway_request_order::{Ending, LinkId, Order, PartId, Scope};
use larder_cluster_rules::id::NodeId;
use stateright::{Model, Property};

/// The gateway's own node. The others are 1 and 2.
const HERE: u8 = 0;
/// The number of the request on the second connection.
const WRITTEN_AGAIN: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    Get,
    Set,
    /// A script that writes.
    Eval,
    /// A blocking pop, which must be the only pending request.
    Pop,
    /// An isolated write.
    Mset,
    /// A split read, which may have to run again in isolation.
    Mget,
    /// A write that covers one slot in each round.
    Flush,
}

/// A command, and the slots of its parts.
pub type Request = (Command, &'static [u8]);

/// A fault in the code around the order, to show that the model would notice it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// After a new table, a request goes to the next owner behind those at the former one.
    IgnoreNewOwner,
    /// A request takes the successor of a link on which an earlier one has failed.
    IgnoreNewLink,
    /// A request changes to a link for scripts behind those on another kind.
    IgnoreLinkKind,
    /// The error of a repeated write is passed on.
    PassErrorOn,
    /// A request follows the acknowledgement of a refusal as if nothing had happened.
    IgnoreAcknowledgement,
    /// A node runs a slot's requests behind a refused one.
    ForgetRefusal,
    /// A request runs in place without asking the order.
    RunHereUnasked,
    /// A request enters the slots of a pending one over several slots.
    IgnoreSpans,
    /// The reads behind one that has run again keep their first results.
    KeepLaterReads,
    /// A write claims only the slots of the parts that it has begun.
    ClaimOnlySentParts,
    /// A client whose input is no longer read never counts as gone.
    MissLeavingAfterBadInput,
    /// A silent link of one client makes no other write wait until the close is noticed.
    IgnoreSilenceOfLentLinks,
    /// A claim ends when the order drops its request, although a link still has that.
    EndClaimWithRequest,
    /// A paused client that leaves is closed at once.
    ClosePausedClient,
}

/// The way in which the client leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Leaving {
    /// The gateway notices the close at some later step, and runs the rest of the input.
    Close,
    /// The gateway has stopped reading, as after a protocol error.
    AfterBadInput,
    /// The next request waits in CLIENT PAUSE, and is dropped.
    WhilePaused,
}

pub struct GatewayOrder {
    pub requests: &'static [Request],
    pub faults: u8,
    pub mistake: Option<Mistake>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Reads,
    Writes,
    Scripts,
    /// That of the isolated request with this number, which reaches all its owners.
    Lent(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Route {
    node: u8,
    kind: Kind,
}

/// A part, by the number of its request in the whole pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Part {
    request: usize,
    index: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Answer {
    /// The position of the run in the history of each slot.
    Ran([usize; 2]),
    /// An error such as OOM, after which nothing has changed.
    Error,
    Failed(Failure),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Link {
    /// Requests on their way; `None` is the acknowledgement of a refusal.
    sent: VecDeque<Option<Part>>,
    answers: VecDeque<(Part, Answer)>,
    refused_slots: [bool; 2],
    /// How often it has been opened anew, and has acknowledged a refusal.
    successions: u8,
    acknowledgements: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    order: Order,
    submitted: usize,
    replied: usize,
    faults: u8,
    owners: [u8; 2],
    /// The owners in the gateway's table.
    table: [u8; 2],
    links: BTreeMap<Route, Link>,
    /// Where a refusal has told the gateway to send a part.
    redirects: BTreeMap<Part, u8>,
    meets_script: BTreeSet<Part>,
    /// Writes in a link that the gateway has given up, and that its node has not.
    late: BTreeSet<Part>,
    /// The numbers of the requests that have run in each slot.
    history: [Vec<usize>; 2],
    /// The replies to the parts that are done.
    results: BTreeMap<Part, Answer>,
    /// Parts that have lacked a node.
    delayed: BTreeSet<Part>,
    /// The split reads that run in isolation, and those that will have to.
    isolated_reads: BTreeSet<usize>,
    outdated_reads: BTreeSet<usize>,
    leaving: Option<Leaving>,
    /// The gateway knows that the client has left.
    has_left: bool,
    has_started_too_late: bool,
    /// The slot of the second connection's write, once it has run.
    written_again: Option<usize>,
    has_undone_write: bool,
    has_met_outage: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Submit,
    Start,
    Serve(Route),
    Receive(Route),
    Reply,
    Timer,
    LearnOwner(u8),
    RunLate,
    NoticeClose,
    WriteAgain(usize),
    Fault(Fault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Move {
        slot: u8,
        to: u8,
    },
    /// The next part finds its link full.
    Full,
    /// The next part finds no node, perhaps at its deadline.
    NoNode {
        is_late: bool,
    },
    /// The next part would run here, where a script holds its slot.
    ScriptHere,
    Refuse(Route, Failure),
    Reject(Route),
    /// The gateway acknowledges the refusal of another client's request.
    OthersRefusal(Route),
    /// The last `unwritten` requests have not left the gateway.
    Break {
        route: Route,
        failure: Failure,
        unwritten: usize,
    },
    /// The first request has met a write over several slots.
    TornRead,
    Leave(Leaving),
}

fn slot(number: u8) -> Slot {
    Slot::new(number.into()).expect("a slot")
}

impl GatewayOrder {
    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn command(&self, request: usize) -> Command {
        self.requests[request].0
    }

    fn writes(&self, request: usize) -> bool {
        !matches!(self.command(request), Command::Get | Command::Mget)
    }

    fn class(&self, request: usize) -> RequestClass {
        match self.command(request) {
            Command::Get | Command::Mget => RequestClass::Read,
            Command::Set | Command::Eval | Command::Mset => RequestClass::Write,
            Command::Pop => RequestClass::BlockedWrite,
            Command::Flush => RequestClass::AllSlots,
        }
    }

    fn is_isolated(&self, state: &State, request: usize) -> bool {
        self.command(request) == Command::Mset || state.isolated_reads.contains(&request)
    }

    fn slot_of(&self, part: Part) -> usize {
        self.requests[part.request].1[part.index].into()
    }

    /// All slots of an isolated request, or else the part's own.
    fn slots_of(&self, state: &State, part: Part) -> impl Iterator<Item = usize> + use<> {
        let all = self.requests[part.request].1;
        let slots = if self.is_isolated(state, part.request) {
            all
        } else {
            &all[part.index..=part.index]
        };
        slots.iter().map(|slot| usize::from(*slot))
    }

    fn run(&self, state: &mut State, part: Part) -> Answer {
        let answer = Answer::Ran(state.history.each_ref().map(Vec::len));
        for slot in self.slots_of(state, part) {
            state.history[slot].push(part.request);
            state.has_undone_write |=
                self.writes(part.request) && state.written_again == Some(slot);
        }
        answer
    }

    fn submit(&self, state: &mut State) {
        let request = state.submitted;
        let (command, numbers) = self.requests[request];
        let slots = Vec::from_iter(numbers.iter().map(|number| slot(*number)));
        let scope = match command {
            Command::Get | Command::Set | Command::Eval => Scope::Slots,
            Command::Pop => Scope::Alone,
            Command::Mset => Scope::Isolated,
            Command::Mget => Scope::SplitRead,
            Command::Flush => Scope::AllSlots,
        };
        let checked = if self.makes(Mistake::IgnoreSpans) {
            &[][..]
        } else {
            &slots
        };

        if scope == Scope::Slots && state.table[usize::from(numbers[0])] == HERE {
            if !state.order.admits_here(slots[0]) && !self.makes(Mistake::RunHereUnasked) {
                state.order.drain();
                return;
            }
            // Its reply waits behind the pending ones, like that of a request without parts.
            let part = Part { request, index: 0 };
            let answer = self.run(state, part);
            state.results.insert(part, answer);
            state.order.submit(scope, false, []);
        } else if !state.order.make_way(scope, checked.iter().copied()) {
            return;
        } else if scope == Scope::Isolated {
            state.order.submit_isolated(scope, true, &slots);
        } else {
            let first_round = if command == Command::Flush { 1 } else { 2 };
            let slots = slots.into_iter().take(first_round).map(Some);
            state.order.submit(scope, self.writes(request), slots);
        }
        state.submitted += 1;
    }

    /// Lets the first request reply, or begins its next round or repetition.
    fn reply(&self, state: &mut State) {
        let request = state.replied;
        let has_result = |index: &usize| {
            let index = *index;
            state.results.contains_key(&Part { request, index })
        };
        if self.command(request) == Command::Flush
            && let Some(index) = (0..2).find(|index| !has_result(index))
        {
            let number = self.requests[request].1[index];
            state.order.reopen(index, Some(slot(number)));
            state.order.postpone(PartId {
                request: 0,
                part: index,
            });
        } else if state.outdated_reads.remove(&request) {
            self.read_again(state);
        } else {
            state.order.pop();
            state.replied += 1;
        }
    }

    fn read_again(&self, state: &mut State) {
        let request = state.replied;
        state.order.isolate_first();
        state.isolated_reads.insert(request);
        state.results.retain(|part, _| part.request != request);

        if !self.makes(Mistake::KeepLaterReads) {
            let later = request + 1..state.submitted;
            let reads = later.filter(|later| self.command(*later) == Command::Mget);
            state.outdated_reads.extend(reads);
        }
    }

    /// The writes in the links, which may still run.
    fn sent_writes(&self, state: &State) -> Vec<(Route, Part)> {
        let links = state.links.iter();
        let sent = links.flat_map(|(route, link)| {
            let parts = link.sent.iter().flatten();
            parts.map(|part| (*route, *part))
        });
        sent.filter(|sent| self.writes(sent.1.request)).collect()
    }

    /// Whether the first connection holds up later writes to a slot (rule 11).
    fn claims(&self, state: &State, slot: usize) -> bool {
        let pending = state.replied..state.replied + state.order.len();
        let runs_input = state.leaving == Some(Leaving::Close) && !state.order.must_close();
        let input = state.submitted..if runs_input { self.requests.len() } else { 0 };
        let has_slot = |request: usize| {
            let mut slots = self.requests[request].1;
            if self.makes(Mistake::ClaimOnlySentParts) && request < state.submitted {
                slots = &slots[..1];
            }
            self.writes(request) && slots.contains(&(slot as u8))
        };

        let is_sent = |sent: &(Route, Part)| self.slots_of(state, sent.1).any(|own| own == slot);
        pending.chain(input).any(has_slot)
            || !self.makes(Mistake::EndClaimWithRequest)
                && self.sent_writes(state).iter().any(is_sent)
    }

    /// Whether the gateway lets the second connection write to a slot.
    fn admits_second_write(&self, state: &State, slot: usize) -> bool {
        match state.leaving {
            None => false,
            Some(Leaving::AfterBadInput) if self.makes(Mistake::MissLeavingAfterBadInput) => true,
            Some(Leaving::WhilePaused) if self.makes(Mistake::ClosePausedClient) => true,
            Some(_) if state.has_left => !self.claims(state, slot),
            // While a link is silent, a write waits until all workers have noticed their closes.
            Some(_) => {
                let is_lent = |sent: &(Route, Part)| matches!(sent.0.kind, Kind::Lent(_));
                self.makes(Mistake::IgnoreSilenceOfLentLinks)
                    && self.sent_writes(state).iter().any(is_lent)
            }
        }
    }

    fn route(&self, state: &State, part: Part) -> Route {
        if self.is_isolated(state, part.request) {
            return Route {
                node: 1,
                kind: Kind::Lent(part.request),
            };
        }
        let known = state.table[self.slot_of(part)];
        let follows_write = (0..part.request).any(|earlier| self.writes(earlier));
        let kind = match self.command(part.request) {
            _ if state.meets_script.contains(&part) => Kind::Scripts,
            Command::Eval => Kind::Scripts,
            Command::Get | Command::Mget if !follows_write => Kind::Reads,
            _ => Kind::Writes,
        };
        Route {
            node: state.redirects.get(&part).copied().unwrap_or(known),
            kind,
        }
    }

    fn link_id(&self, route: Route, link: &Link) -> LinkId {
        let unless = |mistake, value: u8| if self.makes(mistake) { 0 } else { value };
        let kind = match route.kind {
            Kind::Reads => 0,
            Kind::Writes => 1,
            Kind::Scripts | Kind::Lent(_) => 2,
        };
        LinkId(u64::from_be_bytes([
            0,
            0,
            0,
            1,
            unless(Mistake::IgnoreNewOwner, route.node),
            unless(Mistake::IgnoreLinkKind, kind),
            unless(Mistake::IgnoreNewLink, link.successions),
            unless(Mistake::IgnoreAcknowledgement, link.acknowledgements),
        ]))
    }

    /// Starts the next part, unless a fault hits it. Returns `None` if that fault cannot occur.
    fn start(&self, state: &mut State, fault: Option<Fault>) -> Option<()> {
        let Some(id) = state.order.poll_start() else {
            return fault.is_none().then_some(());
        };
        let part = Part {
            request: state.replied + id.request,
            index: id.part,
        };
        let route = self.route(state, part);
        let is_local = route.node == HERE
            && route.kind != Kind::Scripts
            && !state.redirects.contains_key(&part);
        state.has_started_too_late |= state.has_left
            && state.delayed.contains(&part)
            && self.command(part.request) != Command::Flush;

        match fault {
            Some(Fault::Full) => state.order.postpone(id),
            Some(Fault::NoNode { is_late }) => {
                state.order.meet_outage();
                state.has_met_outage = true;
                state.delayed.insert(part);
                self.report(state, part, Answer::Failed(Failure::NotServed));
                if is_late && self.command(part.request) != Command::Flush {
                    self.report(state, part, Answer::Error);
                }
            }
            _ if is_local => {
                if state.order.start(id, LinkId::NONE) {
                    let answer = match fault {
                        Some(_) => Answer::Failed(Failure::Busy),
                        None => self.run(state, part),
                    };
                    self.report(state, part, answer);
                }
            }
            Some(_) => return None,
            None => {
                let link = state.links.entry(route).or_default();
                if state.order.start(id, self.link_id(route, link)) {
                    link.sent.push_back(Some(part));
                }
            }
        }
        Some(())
    }

    /// Lets a node take the next request of a link. It gives `instead` in place of a run.
    fn serve(&self, state: &mut State, route: Route, instead: Option<Answer>) -> Option<()> {
        let link = state.links.get_mut(&route)?;
        let Some(part) = link.sent.pop_front()? else {
            link.refused_slots = [false; 2];
            return instead.is_none().then_some(());
        };

        let slot = self.slot_of(part);
        let owner = state.owners[slot];
        let answer = match instead {
            None if link.refused_slots[slot] => Answer::Failed(Failure::NotServed),
            None if matches!(route.kind, Kind::Lent(_)) => self.run(state, part),
            None if owner != route.node => Answer::Failed(Failure::Moved(NodeId([owner; _]))),
            None => self.run(state, part),
            Some(_) if link.refused_slots[slot] => return None,
            Some(answer) => answer,
        };

        let link = state.links.get_mut(&route)?;
        link.refused_slots[slot] |=
            matches!(answer, Answer::Failed(_)) && !self.makes(Mistake::ForgetRefusal);
        link.answers.push_back((part, answer));
        Some(())
    }

    /// Tells the order how an attempt has ended.
    fn report(&self, state: &mut State, part: Part, answer: Answer) {
        let id = PartId {
            request: part.request - state.replied,
            part: part.index,
        };
        if id.request >= state.order.len() {
            return;
        }

        let Answer::Failed(failure) = answer else {
            let is_error = answer == Answer::Error && !self.makes(Mistake::PassErrorOn);
            state.results.insert(part, answer);
            state.redirects.remove(&part);
            state.meets_script.remove(&part);
            state.delayed.remove(&part);
            return state.order.finish(
                id,
                if is_error {
                    Ending::Error
                } else {
                    Ending::Result
                },
            );
        };

        state.redirects.remove(&part);
        if failure.is_unknown() {
            state.delayed.insert(part);
        }
        match state.order.fail(id, failure, self.class(part.request)) {
            Action::Redirect(owner) => drop(state.redirects.insert(part, owner.0[0])),
            Action::AwaitScript => drop(state.meets_script.insert(part)),
            _ => {}
        }
    }

    fn break_link(
        &self,
        state: &mut State,
        route: Route,
        failure: Failure,
        unwritten: usize,
    ) -> Option<()> {
        let link = state.links.get_mut(&route)?;
        let sent: Vec<Part> = link.sent.drain(..).flatten().collect();
        let written = sent.len().checked_sub(unwritten)?;

        for (_, answer) in &mut link.answers {
            if !matches!(answer, Answer::Failed(earlier) if earlier.is_unknown()) {
                *answer = Answer::Failed(failure);
            }
        }
        for (at, part) in sent.into_iter().enumerate() {
            let failure = if at < written {
                failure
            } else {
                Failure::NotServed
            };
            link.answers.push_back((part, Answer::Failed(failure)));
            // Behind a refusal it would be refused, too.
            if failure == Failure::MayStillRun
                && self.writes(part.request)
                // A late flush causes only misses.
                && self.command(part.request) != Command::Flush
                && !link.refused_slots[self.slot_of(part)]
            {
                state.late.insert(part);
            }
        }
        link.refused_slots = [false; 2];
        link.successions += 1;
        Some(())
    }

    fn apply_fault(&self, state: &mut State, fault: Fault) -> Option<()> {
        state.faults += 1;
        match fault {
            Fault::Move { slot, to } => {
                let slot = usize::from(slot);
                let from = std::mem::replace(&mut state.owners[slot], to);
                // A node knows at once which slots it serves itself.
                if from == HERE || to == HERE {
                    state.table[slot] = to;
                }
                (from != to).then_some(())?;
            }
            Fault::Full | Fault::NoNode { .. } | Fault::ScriptHere => {
                self.start(state, Some(fault))?
            }
            Fault::Refuse(route, failure) => {
                self.serve(state, route, Some(Answer::Failed(failure)))?
            }
            Fault::Reject(route) => self.serve(state, route, Some(Answer::Error))?,
            Fault::OthersRefusal(route) => state.links.get_mut(&route)?.acknowledge(),
            Fault::Break {
                route,
                failure,
                unwritten,
            } => self.break_link(state, route, failure, unwritten)?,
            Fault::TornRead => {
                let request = state.replied;
                let is_split = self.command(request) == Command::Mget
                    && !state.isolated_reads.contains(&request);
                (is_split && state.order.may_reply()).then_some(())?;
                state.outdated_reads.remove(&request);
                self.read_again(state);
            }
            Fault::Leave(leaving) => {
                state.leaving.replace(leaving).is_none().then_some(())?;
                state.has_left = leaving != Leaving::Close;
                state.order.set_client_left(state.has_left);
            }
        }
        Some(())
    }

    /// The steps that need no fault.
    fn ordinary_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let order = &state.order;
        for (is_possible, step) in [
            (order.admits_next() && self.has_input(state), Step::Submit),
            (order.has_waiting(), Step::Start),
            (order.may_reply(), Step::Reply),
            (order.has_held(), Step::Timer),
        ] {
            if is_possible {
                steps.push(step);
            }
        }
        for (route, link) in &state.links {
            if !link.sent.is_empty() {
                steps.push(Step::Serve(*route));
            }
            if !link.answers.is_empty() {
                steps.push(Step::Receive(*route));
            }
        }
    }

    fn has_input(&self, state: &State) -> bool {
        state.submitted < self.requests.len()
            && state
                .leaving
                .is_none_or(|leaving| leaving == Leaving::Close)
    }

    fn has_ended(&self, state: &State) -> bool {
        !self.has_input(state) && state.order.is_empty() || state.order.must_close()
    }

    /// The parts whose replies the client has.
    fn replies(state: &State) -> impl Iterator<Item = (Part, Answer)> {
        let results = state.results.iter().map(|(part, answer)| (*part, *answer));
        results.filter(|(part, _)| part.request < state.replied)
    }

    /// Whether the run at `at` in a slot, whose reply the client has, stands in the order of its
    /// requests.
    fn is_in_order(&self, state: &State, own: usize, slot: usize, at: usize) -> bool {
        let history = &state.history[slot];
        let is_write = |other: usize| other != WRITTEN_AGAIN && self.writes(other);
        let sees_later = history[..at].iter().any(|&it| it > own && is_write(it));
        let precedes_earlier = history[at..].iter().any(|&it| it < own && is_write(it));

        // Other clients may write between any two reads.
        let is_newer = |(earlier, answer): (Part, Answer)| {
            earlier.request < own
                && self.slots_of(state, earlier).any(|other| other == slot)
                && matches!(answer, Answer::Ran(positions) if positions[slot] > at)
        };
        !sees_later && !precedes_earlier && !Self::replies(state).any(is_newer)
    }
}

impl Link {
    fn acknowledge(&mut self) {
        self.sent.push_back(None);
        self.acknowledgements += 1;
    }
}

impl Model for GatewayOrder {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let state = |owners| State {
            owners,
            table: owners,
            ..State::default()
        };
        vec![state([1, 1]), state([1, HERE])]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if !state.late.is_empty() {
            steps.push(Step::RunLate);
        }
        self.ordinary_steps(state, steps);
        if state.leaving.is_some() && !state.has_left {
            steps.push(Step::NoticeClose);
        }
        if state.written_again.is_none() {
            let slots = (0..2).filter(|slot| self.admits_second_write(state, *slot));
            steps.extend(slots.map(Step::WriteAgain));
        }
        if state.faults < self.faults {
            let ways = [Leaving::Close, Leaving::AfterBadInput, Leaving::WhilePaused];
            steps.extend(ways.map(|way| Step::Fault(Fault::Leave(way))));
        }
        if self.has_ended(state) {
            return;
        }
        for slot in [0, 1] {
            if state.table[usize::from(slot)] != state.owners[usize::from(slot)] {
                steps.push(Step::LearnOwner(slot));
            }
        }
        if state.faults == self.faults {
            return;
        }

        let mut faults = vec![Fault::Full, Fault::ScriptHere, Fault::TornRead];
        faults.extend([false, true].map(|is_late| Fault::NoNode { is_late }));
        faults.extend([HERE, 1, 2].map(|to| Fault::Move { slot: 0, to }));
        for (&route, link) in &state.links {
            if link.sent.is_empty() && link.answers.is_empty() {
                continue;
            }
            faults.extend([Fault::Reject(route), Fault::OthersRefusal(route)]);
            faults.extend(
                [Failure::Busy, Failure::NotServed].map(|failure| Fault::Refuse(route, failure)),
            );
            for unwritten in 0..=link.sent.len() {
                let failures = [Failure::Lost, Failure::MayStillRun];
                faults.extend(failures.map(|failure| Fault::Break {
                    route,
                    failure,
                    unwritten,
                }));
            }
        }
        steps.extend(faults.into_iter().map(Step::Fault));
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Submit => self.submit(&mut state),
            Step::Start => self.start(&mut state, None)?,
            Step::Serve(route) => self.serve(&mut state, route, None)?,
            Step::Receive(route) => {
                let link = state.links.get_mut(&route)?;
                let (part, answer) = link.answers.pop_front()?;
                if matches!(answer, Answer::Failed(failure) if !failure.is_unknown()) {
                    link.acknowledge();
                }
                self.report(&mut state, part, answer);
            }
            Step::Reply => self.reply(&mut state),
            Step::Timer => state.order.retry_held(),
            Step::LearnOwner(slot) => {
                state.table[usize::from(slot)] = state.owners[usize::from(slot)]
            }
            Step::RunLate => {
                let part = state.late.pop_first()?;
                // The gateway has given this write up, so it cannot hold up later ones.
                let has_undone_write = state.has_undone_write;
                self.run(&mut state, part);
                state.has_undone_write = has_undone_write;
            }
            Step::NoticeClose => {
                state.has_left = true;
                state.order.set_client_left(true);
            }
            Step::WriteAgain(slot) => {
                state.history[slot].push(WRITTEN_AGAIN);
                state.written_again = Some(slot);
            }
            Step::Fault(fault) => self.apply_fault(&mut state, fault)?,
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "no request overtakes one of its slot",
                |model: &Self, state: &State| {
                    Self::replies(state).all(|(part, answer)| match answer {
                        Answer::Ran(at) => model
                            .slots_of(state, part)
                            .all(|slot| model.is_in_order(state, part.request, slot, at[slot])),
                        _ => true,
                    })
                },
            ),
            Property::always(
                "no write that may have run gets an error",
                |model: &Self, state: &State| {
                    Self::replies(state).all(|(part, answer)| {
                        let has_run = state.history[model.slot_of(part)].contains(&part.request);
                        answer != Answer::Error
                            || !has_run
                            || !model.writes(part.request)
                            || model.command(part.request) == Command::Flush
                    })
                },
            ),
            Property::always(
                "a write runs at most once",
                |model: &Self, state: &State| {
                    state.history.iter().all(|history| {
                        let mut seen = BTreeSet::new();
                        history.iter().all(|request| {
                            seen.insert(request) || model.class(*request) != RequestClass::Write
                        })
                    })
                },
            ),
            Property::always(
                "a client that leaves in an outage starts nothing",
                |_, state: &State| !state.has_started_too_late,
            ),
            Property::always(
                "no old write undoes that of the second connection",
                |_, state: &State| !state.has_undone_write,
            ),
            // Faults are finite, and so are the states. So it is enough that no state is stuck.
            Property::always("each request ends", |model: &Self, state: &State| {
                let mut steps = Vec::new();
                model.ordinary_steps(state, &mut steps);
                model.has_ended(state)
                    || steps
                        .into_iter()
                        .any(|step| model.next_state(state, step).is_some())
            }),
            Property::always("only a fault closes the connection", |_, state: &State| {
                !state.order.must_close() || state.faults > 0
            }),
            Property::sometimes("the second connection writes", |_, state: &State| {
                state.written_again.is_some()
            }),
            Property::sometimes("two parts share a link", |model: &Self, state: &State| {
                // Only the first two requests of these pipelines take the same kind of link.
                let may_share =
                    matches!(model.requests, [(Command::Set, _), (Command::Set, _), ..]);
                let is_shared = |link: &Link| link.sent.iter().flatten().count() > 1;
                !may_share || state.links.values().any(is_shared)
            }),
            Property::sometimes(
                "all requests reply after an outage",
                |model: &Self, state: &State| {
                    state.replied == model.requests.len() && state.has_met_outage
                },
            ),
            Property::sometimes("the connection closes", |_, state: &State| {
                state.order.must_close()
            }),
        ]
    }
}
