//! The commands by which a Redis replica edits a large stream. Redis 7.0 knows all of them.

use crate::redis::push_command;
use larder_resp::reply::Reply;
use larder_store::snapshot::stream_edits::{GroupEdit, StreamEdit};
use larder_store::value::stream::{IdText, StreamId};

fn id_text(id: StreamId) -> Vec<u8> {
    IdText::of(id).as_bytes().to_vec()
}

fn number_text(number: u64) -> Vec<u8> {
    number.to_string().into_bytes()
}

pub(super) fn push_stream_edit(out: &mut Reply, key: &[u8], edit: &StreamEdit) {
    match edit {
        StreamEdit::Add(id, pairs) => {
            let id = id_text(*id);
            let mut words = vec![&b"XADD"[..], key, &id];
            words.extend(pairs.iter().map(Vec::as_slice));
            push_command(out, &words);
        }
        StreamEdit::Delete(id) => push_command(out, &[b"XDEL", key, &id_text(*id)]),
        StreamEdit::Trim(Some(id)) => push_command(out, &[b"XTRIM", key, b"MINID", &id_text(*id)]),
        StreamEdit::Trim(None) => push_command(out, &[b"XTRIM", key, b"MAXLEN", b"0"]),
        StreamEdit::Meta(meta) => push_command(
            out,
            &[
                b"XSETID",
                key,
                &id_text(meta.last_id),
                b"ENTRIESADDED",
                &number_text(meta.entries_added),
                b"MAXDELETEDID",
                &id_text(meta.max_deleted_id),
            ],
        ),
        StreamEdit::Group(group, edit) => push_group_edit(out, key, group, edit),
    }
}

fn push_group_edit(out: &mut Reply, key: &[u8], group: &[u8], edit: &GroupEdit) {
    let mut xgroup = |subcommand: &[u8], arguments: &[&[u8]]| {
        push_command(
            out,
            &[&[b"XGROUP", subcommand, key, group], arguments].concat(),
        );
    };

    match edit {
        GroupEdit::Create => xgroup(b"CREATE", &[b"0", b"MKSTREAM"]),
        GroupEdit::Destroy => xgroup(b"DESTROY", &[]),
        GroupEdit::AddConsumer(name) => xgroup(b"CREATECONSUMER", &[name]),
        GroupEdit::RemoveConsumer(name) => xgroup(b"DELCONSUMER", &[name]),
        GroupEdit::Position {
            last_id,
            entries_read,
        } => {
            let entries_read = entries_read.map_or_else(|| b"-1".to_vec(), number_text);
            xgroup(
                b"SETID",
                &[&id_text(*last_id), b"ENTRIESREAD", &entries_read],
            );
        }
        GroupEdit::Acknowledge(id) => push_command(out, &[b"XACK", key, group, &id_text(*id)]),
        GroupEdit::Claim {
            id,
            consumer,
            delivery_ms,
            deliveries,
        } => push_command(
            out,
            &[
                b"XCLAIM",
                key,
                group,
                consumer,
                b"0",
                &id_text(*id),
                b"TIME",
                &number_text(*delivery_ms),
                b"RETRYCOUNT",
                &number_text(*deliveries),
                b"FORCE",
                b"JUSTID",
            ],
        ),
    }
}
