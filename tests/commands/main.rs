//! Commands on a running server, with one module for each family, over RESP2 and RESP3.

mod acks;
mod allocations;
mod bitmaps;
mod blocking;
mod connection;
mod dump;
mod expiry;
mod flush;
mod functions;
mod geo;
mod hashes;
mod hyperloglog;
mod introspect;
mod keys;
mod keyspace;
mod keyspace_events;
mod lists;
mod long_scripts;
mod notifications;
mod oracle;
mod pubsub;
mod scan;
mod scripts;
mod server;
mod sets;
mod sort;
mod sorted_sets;
mod stream_groups;
mod streams;
mod strings;
#[path = "../support/mod.rs"]
mod support;
mod table;
mod tracking;
mod tracking_races;
mod transactions;
