//! Functions: FCALL and FUNCTION.
//!
//! - [`call`]: FCALL and FCALL_RO.
//! - [`manage`]: FUNCTION LOAD, DELETE, FLUSH and KILL, and the table of subcommands.
//! - [`inspect`]: FUNCTION LIST and STATS.
//! - [`dump`]: FUNCTION DUMP and RESTORE.
//! - [`shared`]: changes of the libraries in a cluster.
//! - [`interpreter_cache`]: each worker's interpreter and the libraries loaded into it.
//!
//! The node's libraries are shared by all workers (`hub::scripting::functions`). A worker loads
//! them on first use.

pub(crate) mod call;
pub(crate) mod dump;
pub(crate) mod inspect;
pub(crate) mod interpreter_cache;
pub mod manage;
pub mod shared;
