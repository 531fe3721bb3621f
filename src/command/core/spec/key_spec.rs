//! Key specs: rules that find the keys of a request. [`keys`](crate::core::key_positions) applies
//! them.

/// A set of key flags: how the command uses the keys of one spec.
pub type KeyFlags = u16;

/// Reads the value.
pub const RO: KeyFlags = 1 << 0;
/// Reads and changes the value.
pub const RW: KeyFlags = 1 << 1;
/// Overwrites the value without reading it.
pub const OW: KeyFlags = 1 << 2;
/// Deletes the key.
pub(crate) const RM: KeyFlags = 1 << 3;
/// Returns, copies or uses the user's data in the value.
pub const ACCESS: KeyFlags = 1 << 4;
/// Changes data in the value.
pub const UPDATE: KeyFlags = 1 << 5;
/// Adds data without changing what exists.
pub(crate) const INSERT: KeyFlags = 1 << 6;
/// Deletes content of the value explicitly; `RM` deletes the key.
pub const DELETE: KeyFlags = 1 << 7;
/// Only chooses the slot, such as a shard channel.
pub const NOT_KEY: KeyFlags = 1 << 8;
/// The spec may miss some keys.
pub(crate) const INCOMPLETE: KeyFlags = 1 << 9;
/// The flags depend on other arguments. The key finder reports the actual ones.
pub const VARIABLE_FLAGS: KeyFlags = 1 << 10;

/// Printed names of the key flags, in the order of COMMAND.
pub const KEY_FLAG_NAMES: &[(KeyFlags, &str)] = &[
    (RO, "RO"),
    (RW, "RW"),
    (OW, "OW"),
    (RM, "RM"),
    (ACCESS, "access"),
    (UPDATE, "update"),
    (INSERT, "insert"),
    (DELETE, "delete"),
    (NOT_KEY, "not_key"),
    (INCOMPLETE, "incomplete"),
    (VARIABLE_FLAGS, "variable_flags"),
];

/// Rule that finds the start of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeginSearch {
    /// Fixed position; 0 is the command's name.
    Index(i32),
    /// After a keyword, in any case.
    Keyword {
        /// Upper case.
        word: &'static str,
        /// First position to search. If negative, the search runs backwards from that position,
        /// counted from the end.
        start_from: i32,
    },
    /// Requires a key finder.
    Unknown,
}

/// Rule that finds the keys after the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindKeys {
    /// Every `step`-th argument up to `last_key`.
    Range {
        /// Relative to the start, or to the request's end if negative.
        last_key: i32,
        step: i32,
        /// With `last_key` -1, only the first 1/limit of the arguments can be keys. 0 and 1 mean
        /// all.
        limit: i32,
    },
    /// The request contains the number of keys.
    KeyNum {
        /// Position of the number, relative to the start.
        key_num_index: i32,
        /// Relative to the start.
        first_key: i32,
        step: i32,
    },
    /// Requires a key finder.
    Unknown,
}

/// A rule that finds keys in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    pub begin_search: BeginSearch,
    pub find_keys: FindKeys,
    pub flags: KeyFlags,
    pub notes: &'static str,
}

impl KeySpec {
    /// Finds one key at `index`.
    pub const fn at(index: i32) -> Self {
        Self::range(index, 0, 1)
    }

    /// Finds every `step`-th argument from `index` to `last_key`. The latter is relative to
    /// `index`, or to the end if negative.
    pub const fn range(index: i32, last_key: i32, step: i32) -> Self {
        Self::new(BeginSearch::Index(index)).find_range(last_key, step, 0)
    }

    /// Finds as many keys as the request says. The number is at `key_num_index` and the first key
    /// at `first_key`, both relative to `index`.
    pub const fn key_num(index: i32, key_num_index: i32, first_key: i32, step: i32) -> Self {
        let mut spec = Self::new(BeginSearch::Index(index));
        spec.find_keys = FindKeys::KeyNum {
            key_num_index,
            first_key,
            step,
        };
        spec
    }

    /// Searches for `word` from position `start_from`. Requires [`find_range`](Self::find_range).
    pub const fn keyword(word: &'static str, start_from: i32) -> Self {
        Self::new(BeginSearch::Keyword { word, start_from })
    }

    /// Describes keys that no rule can find. Requires a key finder.
    pub(crate) const fn unknown() -> Self {
        Self::new(BeginSearch::Unknown)
    }

    const fn new(begin_search: BeginSearch) -> Self {
        Self {
            begin_search,
            find_keys: FindKeys::Unknown,
            flags: 0,
            notes: "",
        }
    }

    /// Sets a range; see [`FindKeys::Range`].
    pub const fn find_range(mut self, last_key: i32, step: i32, limit: i32) -> Self {
        self.find_keys = FindKeys::Range {
            last_key,
            step,
            limit,
        };
        self
    }

    /// Sets how the command uses the keys: one of `RO`, `RW`, `OW` and `RM`, and any others that
    /// apply.
    pub const fn flags(mut self, flags: KeyFlags) -> Self {
        self.flags = flags;
        self
    }

    /// Sets a remark for COMMAND.
    pub const fn notes(mut self, notes: &'static str) -> Self {
        self.notes = notes;
        self
    }

    /// Returns whether all of `flags` are set.
    pub const fn has(&self, flags: KeyFlags) -> bool {
        self.flags & flags == flags
    }
}
