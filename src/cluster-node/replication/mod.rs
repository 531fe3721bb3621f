//! Replication between nodes: the first copy of a slot, and the changes from its primary to its
//! replicas. A slot migrates in the same way, also in a cluster without replicas: its target
//! becomes a replica, and takes it over.
//!
//! Primary:
//! - `in_sync`: decides which slots to copy to which replicas, and proposes replicas as in sync
//! - `copy_batches`: the size and time of the next first copy
//! - `copy_source`: the first copy of some slots, after which they join a stream of changes
//! - `attach`: opens the streams to a replica, and again whenever one has closed
//! - `sender`: the task with which a worker seals and sends the changes of its shards
//! - `handover`: makes replicas the owners of slots, in a migration or before a stop
//! - `anti_entropy`: finds replicas whose copies have diverged
//! - `repair`: repairs copies through the log, after a restart or a step of a clock
//! - `clock_steps`: repairs the TTLs of copies after a step of a wall clock
//! - `error`: reasons why a copy or a hand-over fails
//! - `primary`: the slots of each replica, and the streams of each worker
//! - `stream`: the changesets that one replica has of one worker's shards
//! - `lag`: the changesets without which a replica lags
//!
//! Replica:
//! - `replica`: applies and acknowledges the changes of each stream, in order
//! - `incoming_copy`: receives a first copy
//! - `primary_clock`: the time at the primary, by which expirations are converted
//!
//! Both:
//! - `changesets`: format of a stream's messages and acknowledgements
//! - `journals`: the keys that a node has missed
//! - `checksum`: checksums of slots and keys, and samples of keys
//!
//! `in_sync` and `handover` run on the control thread, and so does `attach`. The workers run
//! `sender`. A replica also answers `Attach`, `PrepareCopy` and `CompleteCopy` on the control
//! thread. All other work on keys runs on the replication threads.
//!
//! | Step | Primary | Replica |
//! |---|---|---|
//! | Attach | opens the streams for the slots that the replica has | drops its other copies |
//! | First copy | sends keys and changes while clients go on | applies them to hidden slots |
//! | Join | holds the streams for some milliseconds, then adds the slots | accepts their changes |
//! | Changesets | sends the changes; replies may wait for them | applies whole atomic batches, and acknowledges them |
//! | In sync | proposes the replica when it has all changes | can take the slots over with their keys |
//! | Hand-over | pauses the slots until the slot table names the replica | serves the slots |

pub mod anti_entropy;
mod attach;
pub mod changesets;
pub mod checksum;
pub(super) mod clock_steps;
mod copy_batches;
pub(crate) mod copy_source;
pub(crate) mod error;
pub(crate) mod handover;
pub(crate) mod in_sync;
pub mod incoming_copy;
pub mod journals;
mod lag;
pub mod primary;
mod primary_clock;
pub(crate) mod repair;
pub mod replica;
pub(crate) mod sender;
pub mod stream;
