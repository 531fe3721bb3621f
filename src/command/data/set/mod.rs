//! Sets: commands on the members of a set.
//!
//! - [`member`]: single members, SMEMBERS and SSCAN
//! - [`random`]: SPOP, SRANDMEMBER
//! - [`algebra`]: intersection, union and difference
//!
//! Members are written from the store straight into the reply, without an allocation for each.

pub(crate) mod algebra;
pub(crate) mod member;
pub(crate) mod random;
