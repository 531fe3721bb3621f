//! The Redis protocol in memory. Knows neither sockets nor commands.
//!
//! ```text
//! request        scanner for requests          inline  inline requests
//! args           arguments of a request        ahead   scans several complete requests
//! reply          writer for RESP2 and RESP3    output  its buffer of copied and shared bytes
//! long_input     the buffer of a long request, which its value keeps
//! error          error replies and their texts
//! reply_schema   the declared replies of commands
//! reply_framing  finds the end and the elements of a reply without decoding it
//! ```
#![warn(unreachable_pub)]

pub mod ahead;
pub mod args;
pub mod error;
pub mod inline;
mod limits;
pub mod long_input;
pub mod output;
pub mod reply;
pub mod reply_framing;
pub mod reply_schema;
pub mod request;
