//! The INFO sections, one function each.

use std::sync::atomic::Ordering;

use crate::acl::check::shown_bytes;
use crate::admin::info::{InfoContext, InfoText};
use crate::cache::rule_effects;
use crate::cluster::{owned_slot_count, reachable_member_count};
use crate::core::registry;
use larder_base::clock::millis;
use larder_base::os::{OS, OperatingSystem};
use larder_base::text::human_memory as human;
use larder_base::version::{self, LARDER_VERSION};
use larder_hub::Hub;
use larder_hub::clients::{Client, flag};
use larder_hub::memory::allocator;
use larder_hub::pubsub::SubscriptionKind;
use larder_hub::stats::cluster::{self as totals, NO_LIMIT, add};
use larder_hub::stats::errors::ErrorCounts;

pub(super) fn server(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let hub = context.cx.hub;

    let clustered = context.cx.shows_cluster();
    let by_gateway = context.cx.session.serves_gateway();
    let config = context.cx.worker.config();

    text.field("redis_version", config.redis_version);
    text.field("larder_version", LARDER_VERSION);
    text.field("larder_commit", version::commit());
    text.field("redis_git_sha1", "00000000");
    text.field("redis_git_dirty", 0);
    text.field("redis_build_id", "0");
    text.field(
        "redis_mode",
        if clustered { "cluster" } else { "standalone" },
    );

    text.field(
        "os",
        format_args!("{} {}", std::env::consts::OS, std::env::consts::ARCH),
    );
    text.field("arch_bits", usize::BITS);
    text.field("multiplexing_api", OS.multiplexing_api());
    text.field("process_id", std::process::id());
    text.field("run_id", &hub.process.run_id);
    text.field(
        "tcp_port",
        if by_gateway {
            config.gateway_port
        } else {
            config.port
        },
    );

    text.field("server_time_usec", context.cx.worker.clock.wall_us());
    uptime_fields(text, context);
    text.field("hz", config.hz);
    text.field("configured_hz", config.hz);
    text.field("io_threads_active", 0);
    text.field("availability_zone", &config.cluster_zone);

    text.field("worker_threads", hub.stats.workers.len());
    text.field("shards", hub.keyspace.shard_map().hash_shards());
    text.field(
        "executable",
        std::env::current_exe().unwrap_or_default().display(),
    );
    text.field(
        "config_file",
        hub.config
            .file()
            .unwrap_or(std::path::Path::new(""))
            .display(),
    );
}

pub(super) fn uptime_fields(text: &mut InfoText, context: &InfoContext<'_, '_>) {
    let started_at = context.cx.hub.process.started_at;
    let uptime_seconds = context.cx.unix_time().since(started_at).as_secs();
    text.field("uptime_in_seconds", uptime_seconds);
    text.field("uptime_in_days", uptime_seconds / 86_400);
}

pub(super) fn clients(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let hub = context.cx.hub;
    let list = hub.clients.list();
    let largest =
        |bytes: fn(&Client) -> usize| list.iter().map(|client| bytes(client)).max().unwrap_or(0);

    text.field("connected_clients", hub.clients.connected());
    text.field("cluster_connections", 0);
    text.field("maxclients", context.cx.worker.config().maxclients);
    text.field(
        "client_recent_max_input_buffer",
        largest(|client| client.query_bytes.load(Ordering::Relaxed)),
    );
    text.field(
        "client_recent_max_output_buffer",
        largest(|client| client.unsent_bytes() as usize),
    );

    text.field("blocked_clients", hub.clients.blocked_count());
    text.field("tracking_clients", hub.tracking.totals().clients);
    text.field(
        "pubsub_clients",
        list.iter()
            .filter(|client| client.has(flag::PUBSUB))
            .count(),
    );

    let watched_keys = list
        .iter()
        .map(|client| u64::from(client.watched_keys.load(Ordering::Relaxed)));
    let watching = watched_keys.clone().filter(|&keys| keys > 0);
    text.field("watching_clients", watching.count());
    text.field("clients_in_timeout_table", 0);
    text.field("total_watched_keys", watched_keys.sum::<u64>());

    let (blocking_keys, blocking_on_missing) = hub.clients.blocked.key_counts();
    text.field("total_blocking_keys", blocking_keys);
    text.field("total_blocking_keys_on_nokey", blocking_on_missing);
}

/// Returns 0 if the divisor is 0.
pub(crate) fn quotient(above: f64, below: u64) -> f64 {
    if below == 0 {
        0.0
    } else {
        above / below as f64
    }
}

fn ratio(above: u64, below: u64) -> String {
    format!("{:.2}", quotient(above as f64, below))
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.2}%", quotient(part as f64 * 100.0, whole))
}

fn allocator_fields(text: &mut InfoText, jemalloc: allocator::AllocatorBytes, resident: u64) {
    text.field("allocator_allocated", jemalloc.allocated);
    text.field("allocator_active", jemalloc.active);
    text.field("allocator_resident", jemalloc.resident);
    text.field(
        "allocator_frag_ratio",
        ratio(jemalloc.active, jemalloc.allocated),
    );
    text.field(
        "allocator_frag_bytes",
        jemalloc.active as i64 - jemalloc.allocated as i64,
    );
    text.field(
        "allocator_rss_ratio",
        ratio(jemalloc.resident, jemalloc.active),
    );
    text.field(
        "allocator_rss_bytes",
        jemalloc.resident as i64 - jemalloc.active as i64,
    );
    text.field("rss_overhead_ratio", ratio(resident, jemalloc.resident));
    text.field(
        "rss_overhead_bytes",
        resident as i64 - jemalloc.resident as i64,
    );
}

fn script_fields(text: &mut InfoText, hub: &Hub) {
    let scripts = &hub.scripting.cache;
    text.field("used_memory_vm_eval", scripts.interpreter_bytes());
    text.field("used_memory_lua", scripts.interpreter_bytes());
    text.field("used_memory_lua_human", human(scripts.interpreter_bytes()));
    text.field("used_memory_scripts_eval", scripts.bytes());
    text.field("number_of_cached_scripts", scripts.len());
    let functions = &hub.scripting.functions;
    let libraries = functions.current();
    let texts = scripts.bytes() + libraries.bytes() as u64;
    let interpreters = scripts.interpreter_bytes() + functions.interpreter_bytes();
    text.field("number_of_functions", libraries.functions());
    text.field("number_of_libraries", libraries.len());
    text.field("used_memory_vm_functions", functions.interpreter_bytes());
    text.field("used_memory_vm_total", interpreters);
    text.field("used_memory_vm_total_human", human(interpreters));
    text.field("used_memory_functions", libraries.bytes());
    text.field("used_memory_scripts", texts);
    text.field("used_memory_scripts_human", human(texts));
}

pub(super) fn memory(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let census = context.census();
    let hub = context.cx.hub;
    let keyspace = &hub.keyspace;
    let shown = shown_bytes(hub, context.cx.session);
    let own = totals::memory(keyspace, census.sum(|counts| counts.overhead_bytes));
    let [used, peak, overhead, system, limit] = add(own, context.others.memory);
    let [used, peak, own_used] = [used, peak, keyspace.counted_bytes()].map(shown);
    let limit = if limit == NO_LIMIT { 0 } else { limit };
    let now = context.cx.worker.clock.mono_time();
    let sample = hub.process.resident.recent_sample(now);
    let resident = sample.resident_bytes;
    let entries = census.sum(|counts| counts.keys);

    let own_buffers: u64 = hub
        .clients
        .list()
        .iter()
        .map(|client| client.memory_bytes() as u64)
        .sum();
    let buffers = own_buffers + hub.clients.memory.message_bytes() as u64;

    text.field("used_memory", used);
    text.field("used_memory_human", human(used));
    text.field("used_memory_rss", resident);
    text.field("used_memory_rss_human", human(resident));
    text.field("used_memory_peak", peak);
    text.field("used_memory_peak_human", human(peak));
    text.field("used_memory_peak_perc", percent(used, peak));

    text.field("used_memory_overhead", overhead);
    text.field("used_memory_startup", 0);
    text.field("used_memory_dataset", used.saturating_sub(overhead));
    text.field(
        "used_memory_dataset_perc",
        percent(used.saturating_sub(overhead), used),
    );

    text.field("total_system_memory", system);
    text.field("total_system_memory_human", human(system));
    script_fields(text, hub);
    text.field("maxmemory", limit);
    text.field("maxmemory_human", human(limit));
    text.field(
        "maxmemory_policy",
        rule_effects::shown_policy(hub, context.cx.session).name(),
    );

    let accounted = sample.program_bytes + own_used;
    text.field("mem_fragmentation_ratio", ratio(resident, accounted));
    text.field(
        "mem_fragmentation_bytes",
        resident as i64 - accounted as i64,
    );

    text.field("mem_reusable_bytes", shown(keyspace.reusable_bytes()));
    text.field("mem_ledger_clients", hub.clients_bytes());
    text.field("mem_pinned_bytes", shown(keyspace.pinned_bytes()));
    text.field("mem_not_counted_for_evict", buffers);
    text.field("mem_clients_normal", buffers);
    text.field("mem_clients_slaves", 0);
    text.field("mem_replication_backlog", census.log_bytes);
    text.field("mem_total_replication_buffers", census.log_bytes);
    text.field("mem_aof_buffer", 0);
    text.field("mem_allocator", "jemalloc");
    text.field(
        "mem_bytes_per_entry",
        own_used.checked_div(entries).unwrap_or(0),
    );

    text.field("active_defrag_running", 0);
    text.field("lazyfree_pending_objects", keyspace.dropper.pending());
    text.field("lazyfreed_objects", 0);
    allocator_fields(text, sample.allocator.map(shown), resident);
}

pub(super) fn compression(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let keyspace = &context.cx.hub.keyspace;
    let shown = shown_bytes(context.cx.hub, context.cx.session);
    let mut stats = keyspace.compression_stats();
    stats.stored_bytes = shown(stats.stored_bytes);

    text.field("compression_state", stats.state.name());
    text.field("compressed_values", stats.values);
    text.field("compressed_plain_bytes", stats.plain_bytes);
    text.field("compressed_stored_bytes", stats.stored_bytes);
    // Without compressed values, the ratio is 1.
    text.field(
        "compression_ratio",
        ratio(stats.plain_bytes.max(1), stats.stored_bytes.max(1)),
    );
    text.field(
        "used_memory_plain",
        shown(keyspace.counted_bytes()) + stats.saved_bytes(),
    );

    let name = keyspace.dictionary_name().map(|name| name.to_string());
    text.field("compression_dictionary", name.unwrap_or_default());
    text.field("compression_dictionaries", stats.dictionaries);
    text.field("compression_lacking_bytes", stats.lacking_bytes);
    text.field("compression_dictionary_bytes", stats.dictionary_bytes);
    text.field("compression_trainings", stats.trainings);
    text.field("compression_failed_trainings", stats.failed_trainings);
    text.field(
        "compression_cpu_seconds",
        format_args!("{:.6}", stats.cpu_ns as f64 / 1e9),
    );
    text.field("compression_unreadable_values", stats.unreadable_values);
}

pub(super) fn stats(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let hub = context.cx.hub;
    let removals = context.census().removals;
    let (recent, removals) = hub.stats.baseline.since(&hub.stats.counters(), removals);
    let rates = hub.stats.rates.per_second();

    text.field("total_connections_received", hub.clients.accepted());
    text.field("total_commands_processed", recent.commands_processed);
    text.field("instantaneous_ops_per_sec", rates.commands as u64);
    text.field("total_net_input_bytes", recent.net_input_bytes);
    text.field("total_net_output_bytes", recent.net_output_bytes);
    text.field("total_net_repl_input_bytes", 0);
    text.field("total_net_repl_output_bytes", 0);
    text.field(
        "instantaneous_input_kbps",
        format_args!("{:.2}", rates.input_bytes / 1024.0),
    );
    text.field(
        "instantaneous_output_kbps",
        format_args!("{:.2}", rates.output_bytes / 1024.0),
    );
    text.field("instantaneous_input_repl_kbps", "0.00");
    text.field("instantaneous_output_repl_kbps", "0.00");
    text.field("rejected_connections", recent.connections_rejected);

    text.field("sync_full", 0);
    text.field("sync_partial_ok", 0);
    text.field("sync_partial_err", 0);

    // A gateway that has just started leaves these out, because they would seem to fall to zero.
    if let Some(others) = context.other_counters {
        let own = totals::counters(recent.keyspace_hits, recent.keyspace_misses, removals);
        let [hits, misses, evicted, expired, expired_fields] = add(own, others);
        text.field("keyspace_hits", hits);
        text.field("keyspace_misses", misses);
        text.field("evicted_keys", evicted);
        text.field("expired_subkeys", expired_fields);
        text.field("expired_keys", expired);
    }
    text.field("expired_stale_perc", "0.00");
    text.field("expired_time_cap_reached_count", 0);
    text.field("evicted_scripts", context.cx.hub.scripting.cache.evicted());
    text.field("evicted_clients", hub.clients.memory.evicted());

    let denials = hub.security.denials.lock().totals;
    for (name, count) in ["auth", "cmd", "key", "channel"].into_iter().zip(denials) {
        text.field(&format!("acl_access_denied_{name}"), count);
    }

    text.field("fill_waits", recent.fill_waits);
    text.field("fill_wait_timeouts", recent.fill_wait_timeouts);
    text.field("pubsub_channels", hub.pubsub.len(SubscriptionKind::Channel));
    text.field("pubsub_patterns", hub.pubsub.len(SubscriptionKind::Pattern));
    text.field(
        "pubsubshard_channels",
        hub.pubsub.len(SubscriptionKind::Shard),
    );

    text.field("latest_fork_usec", 0);
    text.field("total_forks", 0);
    text.field("migrate_cached_sockets", 0);
    text.field("slave_expires_tracked_keys", 0);
    text.zeros(&["active_defrag_hits", "active_defrag_misses"]);
    text.zeros(&["active_defrag_key_hits", "active_defrag_key_misses"]);
    text.zeros(&["total_active_defrag_time", "current_active_defrag_time"]);

    let tracked = hub.tracking.totals();
    text.field("tracking_total_keys", tracked.keys);
    text.field("tracking_total_items", tracked.items);
    text.field("tracking_total_prefixes", tracked.prefixes);

    text.field("unexpected_error_replies", 0);
    text.field("total_error_replies", recent.error_replies);
    text.field("total_reads_processed", recent.reads_processed);
    text.field("total_writes_processed", recent.writes_processed);
    text.zeros(&[
        "io_threaded_reads_processed",
        "io_threaded_writes_processed",
    ]);
    text.field(
        "client_query_buffer_limit_disconnections",
        recent.query_limit_closed,
    );
    text.field(
        "client_output_buffer_limit_disconnections",
        recent.output_limit_closed,
    );
}

pub(super) fn cpu(text: &mut InfoText, _: &mut InfoContext<'_, '_>) {
    let cpu = OS.cpu_seconds();
    text.field("used_cpu_sys", format_args!("{:.6}", cpu.system));
    text.field("used_cpu_user", format_args!("{:.6}", cpu.user));
    text.field("used_cpu_sys_children", "0.000000");
    text.field("used_cpu_user_children", "0.000000");
}

pub(super) fn commandstats(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    for (entry, row) in registry::table().all().iter().zip(context.commands()) {
        if !row.is_used() {
            continue;
        }
        let usec = row.busy_ns / 1000;
        let mean = row.busy_ns as f64 / 1000.0 / row.calls.max(1) as f64;
        text.field(
            &format!("cmdstat_{}", entry.full_name),
            format_args!(
                "calls={},usec={usec},usec_per_call={mean:.2},rejected_calls={},failed_calls={}",
                row.calls, row.rejected, row.failed
            ),
        );
    }
}

pub(super) fn errorstats(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    for (code, count) in ErrorCounts::sum(context.cx.hub.stats.threads().map(|stats| &stats.errors))
    {
        text.field(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

pub(super) fn latencystats(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let percentiles = context
        .cx
        .worker
        .config()
        .latency_tracking_info_percentiles
        .clone();

    for (entry, row) in registry::table().all().iter().zip(context.commands()) {
        if row.latency.is_empty() {
            continue;
        }

        let shown: Vec<String> = percentiles
            .0
            .iter()
            .map(|&percentile| {
                // The upper bound of a histogram class may exceed the longest latency, which is
                // known exactly.
                let us = row
                    .latency
                    .quantile_us(percentile / 100.0)
                    .min(row.longest_ns as f64 / 1e3);
                format!("p{percentile}={us:.3}")
            })
            .collect();
        text.field(
            &format!("latency_percentiles_usec_{}", entry.full_name),
            shown.join(","),
        );
    }
}

pub(super) fn cluster(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let cluster = &context.cx.hub.cluster;
    text.field("cluster_enabled", u8::from(context.cx.shows_cluster()));
    if !context.cx.shows_cluster() {
        return;
    }

    let view = cluster.router.view();
    let vitals = cluster.status();
    let left = cluster
        .router
        .lease_until()
        .since(context.cx.worker.clock.boot_time());
    let (state, reason) = vitals.state(!left.is_zero());
    text.field("cluster_node_state", state.name());

    // The complete text, whereas CLUSTER INFO must omit the colons.
    let loading = context
        .cx
        .hub
        .persistence
        .load_progress(context.cx.unix_time());
    text.field(
        "cluster_node_state_reason",
        loading.as_deref().unwrap_or(reason),
    );

    text.field("cluster_members", view.table.members.len());
    text.field(
        "cluster_members_alive",
        reachable_member_count(&view.table, &vitals),
    );
    text.field("cluster_table_version", view.table.version);
    text.field("cluster_generation", view.table.recoveries());
    text.field(
        "cluster_slots_owned",
        owned_slot_count(&view.table, view.node_id),
    );
    text.field("cluster_lease_ms", millis(left));
    text.field(
        "cluster_leads",
        u8::from(vitals.leader == Some(vitals.node_id)),
    );
    text.field("cluster_migrations_active", view.table.migrations().len());

    text.field("cluster_redirects", context.cx.hub.stats.redirects());
    for (name, count) in cluster.counters.by_name() {
        text.field(&format!("cluster_{name}"), count);
    }
}

pub(super) fn keyspace(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let census = context.census();
    for (number, counts) in census.databases.iter().enumerate() {
        let own = [counts.keys, counts.expiring, counts.with_expiring_fields];
        let [keys, expires, subexpiry] = add(own, context.others.databases[number]);
        if keys == 0 {
            continue;
        }
        let ttl_ms = census.average_ttl_ms(context.cx, number);
        text.field(
            &format!("db{number}"),
            format_args!("keys={keys},expires={expires},avg_ttl={ttl_ms},subexpiry={subexpiry}"),
        );
    }
}
