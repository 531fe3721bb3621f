//! One client's pipeline at a gateway, whose [`Order`] is the production code. Between any two
//! steps a slot may move, a node may refuse a request, a link may break, and the client may leave.
//!
//! Each of two slots has one key. The model records what has really run there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use larder_base::slot::Slot;
use larder_cluster_rules::gateway_request_order::failure::{Action, Failure, KeyUse, RequestClass};
use larder_cluster_rules::gateway_request_order::{Ending, LinkId, Order, PartId, Scope};
use larder_cluster_rules::id::NodeId;
use stateright::{Model, Property};

/// The gateway's own node. The others are 1 and 2.
const HERE: u8 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    Get,
    Set,
    Incr,
    /// A script that writes.
    Eval,
    /// An overwrite that must be the only pending request.
    Alone,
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
    /// The position of the run in the slot's history.
    Ran(usize),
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
    has_left: bool,
    has_started_too_late: bool,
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
    Leave,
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
        self.command(request) != Command::Get
    }

    fn is_unrepeatable(&self, request: usize) -> bool {
        matches!(self.command(request), Command::Incr | Command::Eval)
    }

    fn slot_of(&self, part: Part) -> usize {
        self.requests[part.request].1[part.index].into()
    }

    fn run(&self, state: &mut State, part: Part) -> Answer {
        let history = &mut state.history[self.slot_of(part)];
        history.push(part.request);
        Answer::Ran(history.len() - 1)
    }

    fn submit(&self, state: &mut State) {
        let request = state.submitted;
        let (command, slots) = self.requests[request];
        let scope = if command == Command::Alone {
            Scope::Alone
        } else {
            Scope::Slots
        };

        if let [only] = *slots
            && state.table[usize::from(only)] == HERE
            && scope == Scope::Slots
        {
            if !state.order.admits_here(slot(only)) && !self.makes(Mistake::RunHereUnasked) {
                state.order.drain();
                return;
            }
            // Its reply waits behind the pending ones, like that of a request without parts.
            let part = Part { request, index: 0 };
            let answer = self.run(state, part);
            state.results.insert(part, answer);
            state.order.submit(scope, false, []);
        } else if state.order.make_way(scope) {
            let slots = slots.iter().map(|number| Some(slot(*number)));
            state.order.submit(scope, self.writes(request), slots);
        } else {
            return;
        }
        state.submitted += 1;
    }

    fn route(&self, state: &State, part: Part) -> Route {
        let known = state.table[self.slot_of(part)];
        let kind = match self.command(part.request) {
            _ if state.meets_script.contains(&part) => Kind::Scripts,
            Command::Eval => Kind::Scripts,
            Command::Get if !(0..part.request).any(|earlier| self.writes(earlier)) => Kind::Reads,
            _ => Kind::Writes,
        };
        Route {
            node: state.redirects.get(&part).copied().unwrap_or(known),
            kind,
        }
    }

    fn link_id(&self, route: Route, link: &Link) -> LinkId {
        let unless = |mistake, value: u8| if self.makes(mistake) { 0 } else { value };
        LinkId(u64::from_be_bytes([
            0,
            0,
            0,
            1,
            unless(Mistake::IgnoreNewOwner, route.node),
            unless(Mistake::IgnoreLinkKind, route.kind as u8),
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
        state.has_started_too_late |= state.has_left && state.delayed.contains(&part);

        match fault {
            Some(Fault::Full) => state.order.postpone(id),
            Some(Fault::NoNode { is_late }) => {
                state.order.meet_outage();
                state.delayed.insert(part);
                self.report(state, part, Answer::Failed(Failure::NotServed));
                if is_late {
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
            return state.order.finish(
                id,
                if is_error {
                    Ending::Error
                } else {
                    Ending::Result
                },
            );
        };

        let key = BTreeSet::from([vec![self.slot_of(part) as u8]]);
        let mut keys = KeyUse::default();
        let class = match self.command(part.request) {
            Command::Get => RequestClass::Read,
            Command::Set | Command::Alone => RequestClass::IdempotentWrite,
            Command::Incr | Command::Eval => RequestClass::Unrepeatable,
        };
        if class != RequestClass::IdempotentWrite {
            keys.read = key.clone();
        }
        if class != RequestClass::Read {
            keys.written = key;
        }

        state.redirects.remove(&part);
        if failure.is_unknown() {
            state.delayed.insert(part);
        }
        match state.order.fail(id, failure, class, keys) {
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
            Fault::Leave => {
                state.has_left = true;
                state.order.set_client_left(true);
            }
        }
        Some(())
    }

    /// The steps that need no fault.
    fn ordinary_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let order = &state.order;
        for (is_possible, step) in [
            (
                order.admits_next() && state.submitted < self.requests.len(),
                Step::Submit,
            ),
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

    fn has_ended(&self, state: &State) -> bool {
        state.replied == self.requests.len() || state.order.must_close()
    }

    /// The parts whose replies the client has.
    fn replies(state: &State) -> impl Iterator<Item = (Part, Answer)> {
        let results = state.results.iter().map(|(part, answer)| (*part, *answer));
        results.filter(|(part, _)| part.request < state.replied)
    }

    /// Whether the run at `at`, whose reply the client has, stands in the order of its requests.
    fn is_in_order(&self, state: &State, part: Part, at: usize) -> bool {
        let own = part.request;
        let history = &state.history[self.slot_of(part)];

        // The first run of an overwrite is hidden by the second runs of earlier overwrites.
        let is_hidden = |later: usize| {
            self.writes(own) && !self.is_unrepeatable(own) && !self.is_unrepeatable(later)
        };
        let sees_later = history[..at]
            .iter()
            .any(|other| *other > own && self.writes(*other) && !is_hidden(*other));
        let precedes_earlier = history[at..]
            .iter()
            .any(|other| *other < own && self.writes(*other));
        !sees_later && !precedes_earlier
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

        let mut faults = vec![Fault::Full, Fault::ScriptHere, Fault::Leave];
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
            Step::Reply => {
                state.order.pop();
                state.replied += 1;
            }
            Step::Timer => state.order.retry_held(),
            Step::LearnOwner(slot) => {
                state.table[usize::from(slot)] = state.owners[usize::from(slot)]
            }
            Step::RunLate => {
                let part = state.late.pop_first()?;
                self.run(&mut state, part);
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
                        Answer::Ran(at) => model.is_in_order(state, part, at),
                        _ => true,
                    })
                },
            ),
            Property::always(
                "no write that may have run gets an error",
                |model: &Self, state: &State| {
                    Self::replies(state).all(|(part, answer)| {
                        let has_run = state.history[model.slot_of(part)].contains(&part.request);
                        answer != Answer::Error || !has_run || !model.writes(part.request)
                    })
                },
            ),
            Property::always(
                "an unrepeatable write runs at most once",
                |model: &Self, state: &State| {
                    state.history.iter().all(|history| {
                        let mut seen = BTreeSet::new();
                        history
                            .iter()
                            .all(|request| seen.insert(request) || !model.is_unrepeatable(*request))
                    })
                },
            ),
            Property::always(
                "a client that leaves in an outage starts nothing",
                |_, state: &State| !state.has_started_too_late,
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
            Property::sometimes("two requests share a link", |_, state: &State| {
                state
                    .links
                    .values()
                    .any(|link| link.sent.iter().flatten().count() > 1)
            }),
            Property::sometimes(
                "all requests reply after an outage",
                |model: &Self, state: &State| {
                    state.replied == model.requests.len() && !state.delayed.is_empty()
                },
            ),
            Property::sometimes("the connection closes", |_, state: &State| {
                state.order.must_close()
            }),
        ]
    }
}
