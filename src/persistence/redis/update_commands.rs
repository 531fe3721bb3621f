//! The commands by which a Redis replica brings a changed key to its current state.
//!
//! Most keys take one RESTORE or DEL. The edits of a large collection form one transaction, so that
//! no client of the replica sees a part of them.

use crate::redis::push_command;
use crate::redis::stream_commands::push_stream_edit;
use larder_base::num::DoubleText;
use larder_rdb::value_dump;
use larder_resp::reply::Reply;
use larder_store::snapshot::changed_keys::{ChangedKey, KeyUpdate};
use larder_store::snapshot::collection_edits::CollectionEdit;
use larder_store::value::list::Splice;
use larder_store::value::rdb::kind;
use larder_store::value::{ValueRef, ValueType};

/// The state of the replica's connection.
pub(super) struct UpdateCommands {
    db: Option<usize>,
    is_in_transaction: bool,
    /// Marks places in a list for a moment, so no list may have this element.
    placeholder: String,
}

impl UpdateCommands {
    pub(super) fn new(placeholder: String) -> Self {
        Self {
            db: None,
            is_in_transaction: false,
            placeholder,
        }
    }

    /// Appends the commands for a key.
    pub(super) fn push(&mut self, key: ChangedKey, out: &mut Reply) {
        if self.db.replace(key.db) != Some(key.db) {
            push_command(out, &[b"SELECT", key.db.to_string().as_bytes()]);
        }

        let mut commands = KeyCommands {
            name: &key.name,
            out,
        };
        match key.update {
            KeyUpdate::Remove => commands.push("DEL", &[]),
            KeyUpdate::Restore(value) => commands.restore(value, key.expires_at_ms),
            KeyUpdate::Edit { edits, has_more } => {
                if !std::mem::replace(&mut self.is_in_transaction, true) {
                    push_command(commands.out, &[b"MULTI"]);
                }
                for edit in &edits {
                    commands.edit(edit, self.placeholder.as_bytes());
                }
                if has_more {
                    return;
                }

                // A collection also loses its expiration if an edit leaves it empty for a moment.
                match key.expires_at_ms {
                    Some(at_ms) => commands.push("PEXPIREAT", &[at_ms.to_string().as_bytes()]),
                    None => commands.push("PERSIST", &[]),
                }
            }
        }

        if std::mem::take(&mut self.is_in_transaction) {
            push_command(out, &[b"EXEC"]);
        }
    }
}

/// Whether an update has hash fields with a TTL, which not every replica can take.
pub(super) fn has_field_ttls(update: &KeyUpdate) -> bool {
    let edit_has_any = |edit: &CollectionEdit| {
        let mut has_any = false;
        if let CollectionEdit::Add(part) = edit
            && let ValueRef::Hash(hash) = part.as_ref()
        {
            hash.for_each_field(|_, _, expires_at_ms| has_any |= expires_at_ms.is_some());
        }
        has_any
    };

    match update {
        KeyUpdate::Remove => false,
        KeyUpdate::Restore(value) => value.first().copied().is_some_and(kind::has_field_ttls),
        KeyUpdate::Edit { edits, .. } => edits.iter().any(edit_has_any),
    }
}

/// Appends commands on one key.
struct KeyCommands<'a> {
    name: &'a [u8],
    out: &'a mut Reply,
}

impl KeyCommands<'_> {
    /// Begins a command with this number of arguments after the key.
    fn begin(&mut self, command: &str, arguments: usize) {
        self.out.array(2 + arguments);
        self.out.bulk_str(command);
        self.out.bulk(self.name);
    }

    fn push(&mut self, command: &str, arguments: &[&[u8]]) {
        self.begin(command, arguments.len());
        for argument in arguments {
            self.out.bulk(argument);
        }
    }

    /// Appends a command for all these elements, unless there are none.
    fn push_each(&mut self, command: &str, elements: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        let elements = Vec::from_iter(elements);
        if !elements.is_empty() {
            self.push(command, &Vec::from_iter(elements.iter().map(AsRef::as_ref)));
        }
    }

    fn restore(&mut self, mut value: Vec<u8>, expires_at_ms: Option<u64>) {
        value_dump::close_body(&mut value);
        self.begin("RESTORE", 4);
        self.out.bulk_display(expires_at_ms.unwrap_or(0));
        self.out.bulk_shared(value.into());
        self.out.bulk(b"REPLACE");
        self.out.bulk(b"ABSTTL");
    }

    fn edit(&mut self, edit: &CollectionEdit, placeholder: &[u8]) {
        match edit {
            CollectionEdit::Clear => self.push("UNLINK", &[]),
            CollectionEdit::Splice(splice) => self.splice(splice, placeholder),
            CollectionEdit::Remove(ValueType::Hash, fields) => self.push_each("HDEL", fields),
            CollectionEdit::Remove(ValueType::Set, members) => self.push_each("SREM", members),
            CollectionEdit::Remove(_, members) => self.push_each("ZREM", members),
            CollectionEdit::Add(part) => self.add(part.as_ref()),
            CollectionEdit::Stream(edit) => push_stream_edit(self.out, self.name, edit),
        }
    }

    /// Adds the elements of a hash, set or sorted set.
    fn add(&mut self, part: ValueRef<'_>) {
        match part {
            ValueRef::Set(set) => self.push_each("SADD", set.iter().map(|member| member.to_vec())),
            ValueRef::SortedSet(set) => {
                let mut buffer = DoubleText::new();
                let pairs = set
                    .iter()
                    .flat_map(|(member, score)| [buffer.format(score).to_vec(), member.to_vec()]);
                self.push_each("ZADD", pairs);
            }
            ValueRef::Hash(hash) => {
                let mut pairs = Vec::new();
                hash.for_each_field(|field, value, _| {
                    pairs.extend([field.to_vec(), value.to_vec()])
                });
                self.push_each("HSET", pairs);

                // HSET has removed the earlier TTLs of these fields.
                hash.for_each_field(|field, _, expires_at_ms| {
                    if let Some(at_ms) = expires_at_ms {
                        let at_ms = at_ms.to_string();
                        let words = [at_ms.as_bytes(), b"FIELDS", b"1", &field.to_vec()];
                        self.push("HPEXPIREAT", &words);
                    }
                });
            }
            ValueRef::Str(_) | ValueRef::List(_) | ValueRef::Stream(_) => {}
        }
    }

    fn splice(&mut self, splice: &Splice, placeholder: &[u8]) {
        let Splice {
            len,
            removed,
            added,
        } = splice;

        if removed.start == 0 {
            self.push("LTRIM", &[removed.end.to_string().as_bytes(), b"-1"]);
            self.push_each("LPUSH", added.iter().rev());
        } else if removed.end == *len {
            self.push("LTRIM", &[b"0", (removed.start - 1).to_string().as_bytes()]);
            self.push_each("RPUSH", added);
        } else {
            self.replace_in_middle(splice, placeholder);
        }
    }

    /// Redis inserts and removes by value only. So placeholders take the last replaced element, and
    /// all others for which there is no new one.
    fn replace_in_middle(&mut self, splice: &Splice, placeholder: &[u8]) {
        let Splice { removed, added, .. } = splice;
        let (overwriting, inserted) = added.split_at(added.len().min(removed.len() - 1));

        for (number, index) in removed.clone().enumerate() {
            let element = overwriting.get(number).map_or(placeholder, Vec::as_slice);
            self.push("LSET", &[index.to_string().as_bytes(), element]);
        }
        for element in inserted {
            self.push("LINSERT", &[b"BEFORE", placeholder, element]);
        }

        let placeholders = removed.len() - overwriting.len();
        self.push("LREM", &[placeholders.to_string().as_bytes(), placeholder]);
    }
}
