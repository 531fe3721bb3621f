//! Sets: commands on the members of a set.
//!
//! - [`member`]: single members, SMEMBERS and SSCAN
//! - [`random`]: SPOP, SRANDMEMBER
//! - [`algebra`]: intersection, union and difference
//!
//! Members are written from the store straight into the reply, without an allocation for each.

use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};

pub(crate) mod algebra;
pub(crate) mod member;
pub(crate) mod random;

/// Starts the row of a command on sets.
const fn set_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler).group(CommandGroup::Set)
}
