//! Clusters of server processes on loopback addresses, as in production except for the network.

mod acks;
mod clock_skew;
mod compression;
mod demo;
mod events;
mod forecasts;
mod full_nodes;
mod full_settings;
mod gateway;
mod health;
mod large_slots;
mod leader_pauses;
mod lifecycle;
mod losses;
mod mixed_releases;
mod overview;
mod page;
mod pauses;
mod placed_databases;
mod pubsub;
mod queues_during_migration;
mod refused_writes;
mod replicas;
mod replication_threads;
mod rollouts;
mod settings;
mod slot_loss_notices;
mod small_containers;
mod status_reasons;
#[path = "../../support/mod.rs"]
mod support;
mod top;
mod tracking;
mod voter_loss;
