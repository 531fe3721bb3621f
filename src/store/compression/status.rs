//! The mode of compression, and its reports.

/// When values are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// New values stay plain. Compressed ones are not expanded.
    #[default]
    No,
    /// While the room is needed. The first dictionary is trained when half of the limit is used.
    Auto,
    /// From the time at which there are enough values for a dictionary.
    Yes,
    /// For tests: every string and hash is compressed, even if it grows, and each tick makes
    /// another dictionary.
    Always,
}

/// The present activity of compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Off,
    /// There is no dictionary, because the cache has much room or its values do not shrink.
    Waiting,
    Training,
    /// There is a dictionary, but the cache does not need the room yet.
    Ready,
    Sweeping,
    On,
}

impl State {
    /// The name in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Waiting => "waiting",
            Self::Training => "training",
            Self::Ready => "ready",
            Self::Sweeping => "sweeping",
            Self::On => "on",
        }
    }
}

/// The statistics of a keyspace, including the copies of other nodes' keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressionStats {
    pub state: State,
    /// Number of the values that are compressed now.
    pub values: u64,
    /// Their length.
    pub plain_bytes: u64,
    /// Their compressed length.
    pub stored_bytes: u64,
    /// The memory for which the sweep waits, to expand exempt values and to convert those of an
    /// older dictionary.
    pub lacking_bytes: u64,
    pub dictionaries: u64,
    /// Memory of the dictionaries and of the threads' contexts. It is a part of the used memory.
    pub dictionary_bytes: u64,
    /// Trainings since the start, whatever their result.
    pub trainings: u64,
    pub failed_trainings: u64,
    /// CPU time since the start. That of compression and expansion is estimated from a sample.
    pub cpu_ns: u64,
    /// Failed attempts to expand a compressed value.
    pub unreadable_values: u64,
}

impl CompressionStats {
    /// The memory that the values would take in addition if they were plain.
    pub fn saved_bytes(&self) -> u64 {
        self.plain_bytes.saturating_sub(self.stored_bytes)
    }
}

/// The predicted effect of a new dictionary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Estimate {
    /// The memory of all keys now.
    pub used_bytes: u64,
    /// The part of it that would become free, less the memory of the dictionary.
    pub saved_bytes: u64,
}
