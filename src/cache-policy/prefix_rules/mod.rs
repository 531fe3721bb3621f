//! Prefix rules: options that hold for all keys with a prefix. The configuration, the store and the
//! commands share these types. `docs/reference/cache-commands.md` explains their use.
//!
//! ```text
//! definition  the keys and the options of a rule, and its text
//! lookup      the rule of a key
//! stats       the counters of a rule
//! counts      their values at one moment
//! ```

pub mod counts;
pub mod definition;
pub mod lookup;
pub mod stats;
