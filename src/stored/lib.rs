//! The formats of all that a server keeps in `dir`, and their versions.
//!
//! - `format`: the versions, and the encoding of state with the names of its fields
//! - `file`: the small files that hold a node's state
//! - `older`: converts the older versions. No other code knows them.
//!
//! What a commit of main has stored must open whole in each later one. `tests/persistence/formats`
//! has frozen samples of each version. Its tests fail if a sample reads differently, or if the
//! program writes anything else under the same version.
//!
//! # Changing a format
//!
//! 1. Raise its version in `format`. An earlier program then refuses the file, and does not drop
//!    what it cannot understand.
//! 2. Give a new field `#[serde(default)]`. That is all, also for a new variant, or for a field
//!    that goes. Any other change needs a conversion in `older`.
//! 3. Add the samples of the new version, as the failing test says. Never change a frozen one.
//!
//! Journals and function libraries are in postcard, which has no names. Each change of these needs
//! a conversion.
#![warn(unreachable_pub)]

pub mod file;
pub mod format;
mod older;
