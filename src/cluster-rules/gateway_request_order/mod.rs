//! The order of the requests that a gateway has forwarded for one connection.
//!
//! [`Order`] has no socket, no clock and no request's bytes. The gateway tells it what has
//! happened, and asks what to do. `src/gateway/README.md` has the rules, and
//! `tests/cluster/model/gateway_order.rs` explores this code.
//!
//! | event | effect |
//! |---|---|
//! | a request is [submitted](Order::submit), or [goes on](Order::reopen) | [start](Order::poll_start) this part |
//! | a part has [found a link](Order::start), or [no room](Order::postpone) in it | [reply](Order::may_reply) to the first request |
//! | a part has [its reply](Order::finish), or has [failed](Order::fail) | [set a timer](Order::has_held) for the held parts |
//! | the [timer has fired](Order::retry_held) | [keep](Order::len) only this many requests |
//! | the [client has left](Order::set_client_left), or an [outage has begun](Order::meet_outage) | [close](Order::must_close) the connection |
//!
//! A request has one *part* for each of its slots or nodes, and is *pending* until it replies. One
//! that is *isolated* [reserves](crate::reservations) its slots, and has a single part here.

pub mod failure;
mod lanes;

use std::collections::VecDeque;
use std::mem;

use smallvec::SmallVec;

use self::failure::{Action, Failure, RequestClass, action};
use self::lanes::Lanes;
pub use self::lanes::LinkId;
use larder_base::slot::Slot;

/// The position of a part. It holds until the next request replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct PartId {
    /// The number of pending requests before its own.
    pub request: usize,
    pub part: usize,
}

/// The requests beside which one may be pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    /// Any, because its parts name its slots, and take links that others can follow on.
    Slots,
    /// Those of other slots, and those of its own scope. It reads several slots, and may have to
    /// [read them again](Order::isolate_first).
    SplitRead,
    /// Those of other slots. It is isolated, so it takes no link that others could follow on.
    Isolated,
    /// None. It concerns whole nodes, runs in steps, or needs a link of its own.
    Alone,
    /// As `Alone`, for a command on all slots. It runs to its end even if its client leaves.
    AllSlots,
}

impl Scope {
    fn is_alone(self) -> bool {
        matches!(self, Self::Alone | Self::AllSlots)
    }

    /// Whether later requests must keep out of its slots while it is pending.
    fn has_span(self) -> bool {
        matches!(self, Self::SplitRead | Self::Isolated)
    }
}

/// The slots of a pending request that later ones may not enter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Span {
    scope: Scope,
    /// Ascending.
    slots: Vec<Slot>,
}

/// The kind of a part's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Result,
    /// The client will take it to mean that the part has had no effect.
    Error,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    /// It starts as soon as its lane allows.
    Unsent,
    /// It becomes `Unsent` when the timer fires.
    Held,
    InFlight,
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Part {
    /// `None` for a part that concerns a whole node.
    slot: Option<Slot>,
    state: State,
    /// An attempt has had an unknown result.
    may_have_run: bool,
}

impl Part {
    fn new(slot: Option<Slot>, state: State) -> Self {
        Self {
            slot,
            state,
            may_have_run: false,
        }
    }

    fn is_waiting(&self) -> bool {
        matches!(self.state, State::Unsent | State::Held)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Request {
    scope: Scope,
    writes: bool,
    parts: SmallVec<Part, 1>,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "test-util", derive(Hash))]
pub struct Order {
    requests: VecDeque<Request>,
    lanes: Lanes,
    /// One for each request whose scope has one, in their order.
    spans: VecDeque<Span>,
    /// The number of parts in each state.
    counts: [usize; 4],
    /// Where the search for unsent parts goes on. The lanes of those before it are closed.
    cursor: PartId,
    /// A part before the cursor may be able to start.
    must_search_again: bool,
    /// What has happened since no request was pending.
    is_draining: bool,
    has_writes: bool,
    has_met_outage: bool,
    has_client_left: bool,
    is_closing: bool,
}

impl Order {
    /// The number of pending requests. If an event lowers it, the last ones have been dropped.
    #[inline]
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Whether no request is pending.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Whether the connection may begin its next request, here or on another node.
    #[inline]
    pub fn admits_next(&self) -> bool {
        !self.is_draining && !self.is_closing && !self.has_met_outage && !self.has_waiting()
    }

    /// Whether an [admitted](Self::admits_next) request of this slot may run in place.
    #[inline]
    pub fn admits_here(&self, slot: Slot) -> bool {
        !self.lanes.has_in_flight(slot) && !self.is_in_span(Scope::Slots, slot)
    }

    /// Whether a pending request keeps one with this scope out of the slot.
    #[inline]
    fn is_in_span(&self, scope: Scope, slot: Slot) -> bool {
        let keeps_out = |span: &Span| {
            (span.scope != Scope::SplitRead || scope != Scope::SplitRead)
                && span.slots.binary_search(&slot).is_ok()
        };
        !self.spans.is_empty() && self.spans.iter().any(keeps_out)
    }

    /// Whether a request has written since none was pending.
    #[inline]
    pub fn has_writes(&self) -> bool {
        self.has_writes
    }

    /// Admits no request until none is pending. Returns false if that is so now.
    pub fn drain(&mut self) -> bool {
        self.is_draining = !self.is_empty();
        self.is_draining
    }

    /// Whether a request with this scope and these slots may be submitted now. If not, the pending
    /// ones drain.
    #[inline]
    pub fn make_way(&mut self, scope: Scope, slots: impl IntoIterator<Item = Slot>) -> bool {
        let mut slots = slots.into_iter();
        let must_wait = match scope {
            Scope::Slots | Scope::SplitRead => {
                !self.spans.is_empty() && slots.any(|slot| self.is_in_span(scope, slot))
            }
            Scope::Isolated => !self.is_empty() && slots.any(|slot| !self.admits_here(slot)),
            Scope::Alone | Scope::AllSlots => true,
        };
        !(must_wait && self.drain())
    }

    /// Adds a request with one part for each of `slots`, after [`Self::make_way`].
    #[inline(always)]
    pub fn submit(
        &mut self,
        scope: Scope,
        writes: bool,
        slots: impl IntoIterator<Item = Option<Slot>>,
    ) {
        assert!(
            !scope.is_alone() || self.is_empty(),
            "a request that runs alone starts when all others are done"
        );

        let mut parts = SmallVec::new();
        for slot in slots {
            parts.push(Part::new(slot, State::Unsent));
        }
        if scope == Scope::SplitRead {
            self.add_span(scope, parts.iter().filter_map(|part| part.slot).collect());
        }
        self.counts[State::Unsent as usize] += parts.len();
        self.is_draining |= scope.is_alone();
        self.has_writes |= writes;
        self.requests.push_back(Request {
            scope,
            writes,
            parts,
        });
    }

    /// As [`Self::submit`], for an isolated request. Its scope is `Isolated` or `Alone`.
    pub fn submit_isolated(&mut self, scope: Scope, writes: bool, slots: &[Slot]) {
        if scope == Scope::Isolated {
            self.add_span(scope, slots.to_vec());
        }
        self.submit(scope, writes, [None]);
    }

    fn add_span(&mut self, scope: Scope, mut slots: Vec<Slot>) {
        slots.sort_unstable();
        self.spans.push_back(Span { scope, slots });
    }

    /// Lets the first request, a split read that is done, run again in isolation. The pending reads
    /// of the same slots must then do so, too, or they could reply with older values.
    pub fn isolate_first(&mut self) {
        assert!(self.may_reply() && self.requests[0].scope == Scope::SplitRead);

        let part = SmallVec::inline([Part::new(None, State::Unsent)]);
        let done = mem::replace(&mut self.requests[0].parts, part);
        self.counts[State::Done as usize] -= done.len();
        self.counts[State::Unsent as usize] += 1;
        self.is_draining = true;
        self.must_search_again = true;
    }

    /// Lets the only pending request, which has been done, go on with this part. That is one of its
    /// former parts, or the next new one.
    pub fn reopen(&mut self, part: usize, slot: Option<Slot>) {
        assert_eq!(self.len(), 1, "a later request could run between the steps");

        let parts = &mut self.requests[0].parts;
        if part == parts.len() {
            parts.push(Part::new(slot, State::Unsent));
        } else {
            assert_eq!(parts[part].state, State::Done);
            parts[part] = Part::new(slot, State::Unsent);
            self.counts[State::Done as usize] -= 1;
        }
        self.counts[State::Unsent as usize] += 1;
        self.is_draining = true;
        self.must_search_again = true;
    }

    /// The next part that may start. Before the next call, the caller must pass it to
    /// [`Self::start`], [`Self::postpone`], [`Self::fail`] or [`Self::finish`].
    #[inline(always)]
    pub fn poll_start(&mut self) -> Option<PartId> {
        if self.has_client_left && self.has_met_outage {
            self.drop_waiting();
        }

        loop {
            if self.has_waiting()
                && let Some(id) = self.next_unsent()
            {
                return Some(id);
            }
            if !mem::take(&mut self.must_search_again) {
                return None;
            }
            self.lanes.open_empty();
            self.cursor = PartId::default();
        }
    }

    #[inline(always)]
    fn next_unsent(&mut self) -> Option<PartId> {
        loop {
            let id = self.cursor;
            let parts = &self.requests.get(id.request)?.parts;
            self.cursor.part += 1;
            if self.cursor.part >= parts.len() {
                self.cursor.request += 1;
                self.cursor.part = 0;
            }

            match parts.get(id.part).map(|part| (part.state, part.slot)) {
                Some((State::Unsent, Some(slot))) if self.lanes.is_closed(slot) => {}
                Some((State::Unsent, _)) => return Some(id),
                Some((State::Held, Some(slot))) => self.lanes.close(slot),
                _ => {}
            }
        }
    }

    /// A client that leaves during an outage has probably timed out, and may have written again at
    /// another gateway. So nothing more of it starts. Without an outage, it may have closed its
    /// side only because it has nothing more to send.
    #[cold]
    fn drop_waiting(&mut self) {
        self.is_closing = true;
        let is_dropped = |request: &Request| {
            request.scope != Scope::AllSlots && request.parts.iter().any(Part::is_waiting)
        };
        if let Some(at) = self.requests.iter().position(is_dropped) {
            self.close_at(at);
        }
    }

    /// Returns whether the part may take this link now. If so, it is in flight.
    #[inline(always)]
    pub fn start(&mut self, id: PartId, link: LinkId) -> bool {
        let slot = self.part(id).slot;
        let may_start = slot.is_none_or(|slot| self.lanes.enter(slot, link));
        if may_start {
            self.set_state(id, State::InFlight);
        }
        may_start
    }

    /// Holds an unsent part until the timer fires.
    pub fn postpone(&mut self, id: PartId) {
        self.turn_back(id, State::Held);
    }

    /// Ends a part with a reply of its node or of the gateway.
    #[inline(always)]
    pub fn finish(&mut self, id: PartId, ending: Ending) {
        let may_have_written = self.requests[id.request].writes && self.part(id).may_have_run;
        if ending == Ending::Error && may_have_written {
            return self.close_at(id.request);
        }
        self.set_state(id, State::Done);
    }

    /// Applies the [table](action) to an attempt without a reply. `class` is that of the part by
    /// itself. The failures of one link must come in the order of their requests.
    ///
    /// If the part is done by that, the caller makes up its reply.
    pub fn fail(&mut self, id: PartId, failure: Failure, class: RequestClass) -> Action {
        // The requests behind it have been dropped, and may have written any key.
        let has_unknown_successors = self.is_closing && class != RequestClass::AllSlots;
        let action = if failure.is_unknown() && has_unknown_successors {
            Action::Close
        } else {
            action(failure, class)
        };

        match action {
            Action::Redirect(_) | Action::AwaitScript => self.turn_back(id, State::Unsent),
            Action::Hold => {
                self.turn_back(id, State::Held);
                self.has_met_outage |= failure.is_unknown();
                self.part(id).may_have_run |= failure.is_unknown();
            }
            Action::NextRound | Action::AbortTransaction => self.set_state(id, State::Done),
            Action::Close => self.close_at(id.request),
        }
        action
    }

    /// Whether parts wait for [`Self::retry_held`].
    #[inline]
    pub fn has_held(&self) -> bool {
        self.counts[State::Held as usize] > 0
    }

    /// Whether parts are unsent or held.
    #[inline]
    pub fn has_waiting(&self) -> bool {
        self.counts[State::Unsent as usize] > 0 || self.has_held()
    }

    /// Lets the held parts start again.
    pub fn retry_held(&mut self) {
        let parts = self.requests.iter_mut().flat_map(|each| &mut each.parts);
        for part in parts.filter(|part| part.state == State::Held) {
            part.state = State::Unsent;
        }
        self.counts[State::Unsent as usize] += mem::take(&mut self.counts[State::Held as usize]);
        self.must_search_again = true;
    }

    /// Records that a pending request has lacked a node or a lease. A migration is no outage.
    pub fn meet_outage(&mut self) {
        self.has_met_outage = !self.is_empty();
    }

    /// Whether one of the pending requests has [met an outage](Self::meet_outage).
    #[inline]
    pub fn has_met_outage(&self) -> bool {
        self.has_met_outage
    }

    /// Sets whether the client has closed its side, or the server shuts down.
    #[inline]
    pub fn set_client_left(&mut self, has_left: bool) {
        self.has_client_left = has_left;
    }

    /// Whether all parts of the first request are done.
    #[inline]
    pub fn may_reply(&self) -> bool {
        let is_done =
            |request: &Request| request.parts.iter().all(|part| part.state == State::Done);
        self.requests.front().is_some_and(is_done)
    }

    /// Removes the first request, which has replied.
    #[inline]
    pub fn pop(&mut self) {
        debug_assert!(self.may_reply(), "replies leave in the order of requests");
        if let Some(request) = self.requests.pop_front() {
            self.counts[State::Done as usize] -= request.parts.len();
            if request.scope.has_span() {
                self.spans.pop_front();
            }
        }
        self.cursor = match self.cursor.request.checked_sub(1) {
            Some(request) => PartId {
                request,
                ..self.cursor
            },
            None => PartId::default(),
        };

        self.is_closing |= self.has_client_left && self.has_met_outage;
        if self.is_empty() {
            self.is_draining = false;
            self.has_writes = false;
            self.has_met_outage = false;
        }
    }

    /// Drops a request and all later ones. The connection closes after the earlier replies.
    #[cold]
    pub fn close_at(&mut self, at: usize) {
        // A dropped write may have run, and the second run of an earlier request could see or undo
        // it. So the connection closes before the first request that awaits one.
        let is_repeated = |part: &Part| part.may_have_run && part.state != State::Done;
        let mut earlier = self.requests.iter().take(at);
        let repeated = earlier.position(|request| request.parts.iter().any(is_repeated));
        let at = repeated.unwrap_or(at);

        for request in self.requests.drain(at..) {
            if request.scope.has_span() {
                self.spans.pop_back();
            }
            for part in request.parts {
                self.counts[part.state as usize] -= 1;
                if let (State::InFlight, Some(slot)) = (part.state, part.slot) {
                    self.lanes.leave(slot);
                }
            }
        }
        self.must_search_again = true;
        self.is_closing = true;
    }

    /// Whether the connection must execute nothing more, and close behind the replies so far.
    #[inline]
    pub fn must_close(&self) -> bool {
        self.is_closing && self.is_empty()
    }

    /// Lets a part wait for a further attempt. No later part of its slot may start before that.
    fn turn_back(&mut self, id: PartId, state: State) {
        if let Some(slot) = self.part(id).slot {
            self.lanes.close(slot);
        }
        self.set_state(id, state);
        self.must_search_again = true;
    }

    #[inline(always)]
    fn set_state(&mut self, id: PartId, state: State) {
        let part = &mut self.requests[id.request].parts[id.part];
        let before = mem::replace(&mut part.state, state);
        self.counts[before as usize] -= 1;
        self.counts[state as usize] += 1;

        match (before, part.slot) {
            (State::InFlight, Some(slot)) => self.must_search_again |= self.lanes.leave(slot),
            (State::Held, _) => self.must_search_again = true,
            _ => {}
        }
    }

    #[inline]
    fn part(&mut self, id: PartId) -> &mut Part {
        &mut self.requests[id.request].parts[id.part]
    }
}
