//! A client's line in CLIENT LIST and in ACL LOG.

use std::sync::atomic::Ordering;

use crate::core::registry;
use larder_base::clock::UnixTime;
use larder_hub::clients::{Client, NO_COMMAND, flag};

/// Estimated memory of a connection without its buffers: task, registry entry and socket.
const CONNECTION_BYTES: usize = 2048;

/// A client's line of CLIENT LIST, with its running command if that is known. Values contain
/// neither spaces nor `=`, because tools split at both.
pub(crate) fn client_line(
    client: &Client,
    running: Option<&registry::Command>,
    now: UnixTime,
) -> String {
    let read = |value: &std::sync::atomic::AtomicUsize| value.load(Ordering::Relaxed);
    let labels = client.labels();
    let idle_s = client.idle_time(now).as_secs();
    let age_s = now.since(client.connected_at).as_secs();
    let [channels, patterns, shard_channels] = &client.subscriptions;
    let query = read(&client.query_bytes);
    let query_free = read(&client.query_free_bytes);
    let output = read(&client.output_bytes);
    let (frames, outbox) = client.outbox_len();
    let unsent = output + outbox;
    let queued = read(&client.queued_bytes);
    let total = CONNECTION_BYTES + size_of::<Client>() + client.memory_bytes();

    let last = client.last_command.load(Ordering::Relaxed);
    let command = match (running, last) {
        (Some(command), _) => command.full_name.as_str(),
        (_, NO_COMMAND) => "NULL",
        (_, id) => registry::table()
            .all()
            .get(id as usize)
            .map_or("NULL", |entry| entry.full_name.as_str()),
    };
    let events = if unsent > 0 { "rw" } else { "r" };

    format!(
        "id={} addr={} laddr={} fd={} name={} age={age_s} idle={idle_s} flags={} db={} sub={} psub={} ssub={} \
         multi={} watch={} qbuf={query} qbuf-free={query_free} argv-mem=0 multi-mem={queued} rbs=0 rbp=0 obl=0 \
         oll={frames} omem={unsent} tot-mem={total} events={events} cmd={command} user={} redir={} resp={} \
         lib-name={} lib-ver={} tot-net-in={} tot-net-out={} tot-cmds={}\n",
        client.id,
        client.peer,
        client.local,
        client.descriptor,
        labels.name,
        flag_letters(client.flags()),
        client.database.load(Ordering::Relaxed),
        channels.load(Ordering::Relaxed),
        patterns.load(Ordering::Relaxed),
        shard_channels.load(Ordering::Relaxed),
        client.queued_commands.load(Ordering::Relaxed),
        client.watched_keys.load(Ordering::Relaxed),
        labels.user,
        redirect_of(client),
        client.protocol.load(Ordering::Relaxed),
        labels.library,
        labels.library_version,
        client.net_input_bytes.get(),
        client.net_output_bytes.get(),
        client.commands.get(),
    )
}

/// Returns Redis's letters for a client's flags, or `N` for none.
fn flag_letters(flags: u32) -> String {
    const LETTERS: &[(u32, char)] = &[
        (flag::MONITOR, 'O'),
        (flag::PUBSUB, 'P'),
        (flag::MULTI, 'x'),
        (flag::BLOCKED, 'b'),
        (flag::TRACKING, 't'),
        (flag::TRACKING_BROKEN, 'R'),
        (flag::TRACKING_BCAST, 'B'),
        (flag::DIRTY_WATCH, 'd'),
        (flag::CLOSING, 'c'),
        (flag::UNIX, 'U'),
        (flag::NO_EVICT, 'e'),
        (flag::NO_TOUCH, 'T'),
    ];
    let letters: String = LETTERS
        .iter()
        .filter(|(bit, _)| flags & bit != 0)
        .map(|&(_, letter)| letter)
        .collect();
    if letters.is_empty() {
        "N".to_owned()
    } else {
        letters
    }
}

/// Returns the ID of the client that receives a client's invalidations: 0 for itself, -1 without
/// tracking.
pub(crate) fn redirect_of(client: &Client) -> i64 {
    if client.has(flag::TRACKING) {
        client.tracking_redirect.load(Ordering::Relaxed) as i64
    } else {
        -1
    }
}
