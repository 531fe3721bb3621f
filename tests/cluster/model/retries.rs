//! One request at the gateway, whose attempts fail in any order. The table of failures and actions
//! is the production code.
//!
//! The model knows what each failure has really done.

use larder_cluster_rules::gateway_request_order::failure::{Action, Failure, RequestClass, action};
use larder_cluster_rules::id::NodeId;
use stateright::{Model, Property};

const ATTEMPTS_MAX: u8 = 4;

pub struct Retries {
    pub class: RequestClass,
    /// A failure after which the gateway sends the request again against the table, to show that
    /// the model would notice.
    pub mistake: Option<Failure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Outcome {
    Reply,
    Aborted,
    Closed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    failures: u8,
    runs: u8,
    /// Attempts that still wait at a node.
    waiting: u8,
    /// The gateway cannot know whether some attempt has run.
    is_unknown: bool,
    has_run_after_reply: bool,
    outcome: Option<Outcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Succeed,
    Fail { failure: Failure, has_run: bool },
    RunWaiting,
}

impl Model for Retries {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        use Failure::{Busy, Lost, MayStillRun, Moved, NotServed};
        if state.waiting > 0 {
            steps.push(Step::RunWaiting);
        }
        if state.outcome.is_none() && state.failures < ATTEMPTS_MAX {
            steps.push(Step::Succeed);
            let all = [Moved(NodeId([1; _])), Busy, NotServed, Lost, MayStillRun];
            steps.extend(all.map(|failure| Step::Fail {
                failure,
                has_run: false,
            }));
            steps.extend([Lost, MayStillRun].map(|failure| Step::Fail {
                failure,
                has_run: true,
            }));
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Succeed => {
                state.runs += 1;
                state.outcome = Some(Outcome::Reply);
            }
            Step::Fail { failure, has_run } => {
                state.failures += 1;
                state.runs += u8::from(has_run);
                state.waiting += u8::from(failure == Failure::MayStillRun && !has_run);
                state.is_unknown |= matches!(failure, Failure::Lost | Failure::MayStillRun);
                state.outcome = match action(failure, self.class) {
                    _ if self.mistake == Some(failure) => None,
                    Action::Close => Some(Outcome::Closed),
                    Action::AbortTransaction => Some(Outcome::Aborted),
                    Action::Redirect(_)
                    | Action::AwaitScript
                    | Action::Hold
                    | Action::NextRound => None,
                };
            }
            Step::RunWaiting => {
                state.waiting -= 1;
                state.runs += 1;
                state.has_run_after_reply |= state.outcome == Some(Outcome::Reply);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        use RequestClass::{AllSlots, Read, Watched, Write};
        vec![
            Property::always(
                "a write runs at most once",
                |model: &Self, state: &State| model.class != Write || state.runs <= 1,
            ),
            // A late flush causes only misses.
            Property::always(
                "no write runs after its reply",
                |model: &Self, state: &State| {
                    matches!(model.class, Read | AllSlots) || !state.has_run_after_reply
                },
            ),
            Property::always(
                "no transaction runs without its watch",
                |model: &Self, state: &State| {
                    !matches!(model.class, Watched { .. })
                        || state.failures == 0
                        || state.outcome != Some(Outcome::Reply)
                },
            ),
            Property::always(
                "an aborted transaction writes nothing",
                |model: &Self, state: &State| {
                    state.outcome != Some(Outcome::Aborted)
                        || state.runs == 0
                        || model.class == Watched { writes: false }
                },
            ),
            Property::always(
                "only a write with an unknown result closes",
                |model: &Self, state: &State| {
                    state.outcome != Some(Outcome::Closed)
                        || state.is_unknown && model.class != Read
                },
            ),
        ]
    }
}
