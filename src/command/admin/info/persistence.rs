//! The sections Persistence and Replication of INFO. Fields that only Larder has follow those of
//! Redis.

use std::sync::atomic::Ordering;

use super::{InfoContext, InfoText};
use crate::admin::persistence::replication::replicas;
use crate::admin::persistence::save::last_save_seconds;
use larder_base::clock::UnixTime;
use larder_hub::mailboxes::persistence::{ImportPhase, PrimaryLink, Restriction};

pub(super) fn persistence(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let hub = context.cx.hub;
    let now = context.cx.unix_time();
    let (load, save) = {
        let status = hub.persistence.status();
        (status.load, status.save.clone())
    };
    let is_loading = hub.persistence.has(Restriction::Loading);
    let seconds = |(from, to): (UnixTime, UnixTime)| to.since(from).as_secs() as i64;

    text.field("loading", u8::from(is_loading));
    text.field("async_loading", 0);
    text.zeros(&[
        "current_cow_peak",
        "current_cow_size",
        "current_cow_size_age",
        "current_fork_perc",
    ]);

    text.field(
        "current_save_keys_processed",
        save.running.map_or(0, |_| save.saved_keys),
    );
    text.field(
        "current_save_keys_total",
        save.running.map_or(0, |_| save.total_keys),
    );
    text.field(
        "rdb_changes_since_last_save",
        hub.stats.changes().saturating_sub(save.saved_changes),
    );

    text.field("rdb_bgsave_in_progress", u8::from(save.running.is_some()));
    text.field("rdb_last_save_time", last_save_seconds(hub));
    text.field(
        "rdb_last_bgsave_status",
        if save.error.is_some() { "err" } else { "ok" },
    );
    text.field(
        "rdb_last_bgsave_time_sec",
        save.last_attempt.map_or(-1, seconds),
    );
    text.field(
        "rdb_current_bgsave_time_sec",
        save.running.map_or(-1, |(since, _)| seconds((since, now))),
    );
    text.field("rdb_saves", save.successes);
    text.field("rdb_last_cow_size", 0);
    text.field("rdb_last_load_keys_expired", load.expired_keys);
    text.field("rdb_last_load_keys_loaded", load.keys);

    text.zeros(&[
        "aof_enabled",
        "aof_rewrite_in_progress",
        "aof_rewrite_scheduled",
    ]);
    text.field("aof_last_rewrite_time_sec", -1);
    text.field("aof_current_rewrite_time_sec", -1);
    text.zeros(&[
        "aof_rewrites",
        "aof_rewrites_consecutive_failures",
        "aof_last_cow_size",
    ]);
    text.field("aof_last_bgrewrite_status", "ok");
    text.field("aof_last_write_status", "ok");
    text.zeros(&["module_fork_in_progress", "module_fork_last_cow_size"]);

    if is_loading {
        text.field("loading_start_time", load.started_at.as_millis() / 1000);
        text.field("loading_total_bytes", load.total_bytes);
        text.field("loading_loaded_bytes", load.loaded_bytes);
        text.field("loading_loaded_perc", format_args!("{:.2}", load.percent()));
        text.field("loading_eta_seconds", load.eta_seconds(now));
    }

    text.field(
        "rdb_last_bgsave_longest_step_us",
        save.longest_step.as_micros() as u64,
    );
    text.field("rdb_last_load_keys_skipped", load.skipped_keys);
    text.field("rdb_last_load_sections_damaged", load.damaged_sections);
    if let Some(reason) = save.error {
        text.field("rdb_last_bgsave_error", reason);
    }
}

pub(super) fn replication(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let (replicas, offset) = replicas(context.cx);
    let primary = context.cx.hub.persistence.status().primary.clone();

    text.field("role", if primary.is_some() { "slave" } else { "master" });
    if let Some(link) = &primary {
        primary_link(text, link);
    }

    text.field("connected_slaves", replicas.len());
    for (number, replica) in replicas.iter().enumerate() {
        let host = &replica.host;
        let port = replica.port;
        let state = if replica.is_online {
            "online"
        } else {
            "send_bulk"
        };
        let line = format!(
            "ip={host},port={port},state={state},offset={},lag=0",
            replica.offset
        );
        text.field(&format!("slave{number}"), line);
    }

    text.field("master_failover_state", "no-failover");
    text.field("master_replid", &context.cx.hub.process.run_id);
    text.field("master_replid2", "0".repeat(40));
    text.field(
        "master_repl_offset",
        primary.map_or(offset, |link| link.progress.offset.load(Ordering::Relaxed)),
    );
    text.field("second_repl_offset", -1);
    text.zeros(&[
        "repl_backlog_active",
        "repl_backlog_size",
        "repl_backlog_first_byte_offset",
        "repl_backlog_histlen",
    ]);
}

fn primary_link(text: &mut InfoText, link: &PrimaryLink) {
    let phase = link.progress.phase.lock().clone();
    text.field("master_host", &link.host);
    text.field("master_port", link.port);
    text.field(
        "master_link_status",
        if phase == ImportPhase::Streaming {
            "up"
        } else {
            "down"
        },
    );
    text.field(
        "master_sync_in_progress",
        u8::from(phase == ImportPhase::Snapshot),
    );
    text.field(
        "slave_repl_offset",
        link.progress.offset.load(Ordering::Relaxed),
    );

    // Sentinel must not promote this server.
    text.field("slave_priority", 0);
    text.field("slave_read_only", 1);
    if let ImportPhase::Refused(reason) | ImportPhase::Failed(reason) = phase {
        text.field("master_link_error", reason);
    }
}
