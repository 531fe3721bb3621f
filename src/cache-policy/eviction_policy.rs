//! Eviction policies (`maxmemory-policy`), and the algorithm behind each.

/// Selects the entries that are evicted when memory is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Policy {
    /// Evicts nothing: writes fail instead.
    NoEviction,
    /// The least recently used entry.
    AllkeysLru,
    /// S3-FIFO over all entries.
    AllkeysLfu,
    AllkeysRandom,
    /// The least recently used entry with an expiration.
    VolatileLru,
    /// S3-FIFO over entries with an expiration.
    VolatileLfu,
    /// A random entry with an expiration.
    VolatileRandom,
    /// Among a few random entries with an expiration, the one that expires first.
    VolatileTtl,
    /// The least recently used entry, but no collection or counter without an expiration. Jobs,
    /// their queues and the counters of their ids are such entries.
    #[default]
    VolatileOrStringLru,
}

impl Policy {
    /// The policies with their names, in the order in which Redis lists them. The last one is
    /// Larder's own. Symfony's tagged cache needs a name that begins with `volatile-`.
    pub const ALL: &[(&str, Self)] = &[
        ("volatile-lru", Self::VolatileLru),
        ("volatile-lfu", Self::VolatileLfu),
        ("volatile-random", Self::VolatileRandom),
        ("volatile-ttl", Self::VolatileTtl),
        ("allkeys-lru", Self::AllkeysLru),
        ("allkeys-lfu", Self::AllkeysLfu),
        ("allkeys-random", Self::AllkeysRandom),
        ("noeviction", Self::NoEviction),
        ("volatile-or-string-lru", Self::VolatileOrStringLru),
    ];

    /// The value of `maxmemory-policy`.
    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|&&(_, choice)| choice == self)
            .map_or("", |&(name, _)| name)
    }

    /// Whether only entries with an expiration may be evicted.
    #[inline]
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl
        )
    }

    /// Whether every entry may be evicted.
    #[inline]
    pub fn is_allkeys(self) -> bool {
        matches!(
            self,
            Self::AllkeysLru | Self::AllkeysLfu | Self::AllkeysRandom
        )
    }

    /// Whether the victims come from random draws.
    #[inline]
    pub fn draws_keys(self) -> bool {
        matches!(
            self,
            Self::AllkeysRandom | Self::VolatileRandom | Self::VolatileTtl
        )
    }

    /// Whether the least recently used entry is the victim.
    #[inline]
    pub fn is_lru(self) -> bool {
        matches!(
            self,
            Self::AllkeysLru | Self::VolatileLru | Self::VolatileOrStringLru
        )
    }

    /// Whether S3-FIFO chooses the victims.
    #[inline]
    pub fn is_lfu(self) -> bool {
        matches!(self, Self::AllkeysLfu | Self::VolatileLfu)
    }
}
