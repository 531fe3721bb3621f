//! The subcommands that show the [`Overview`] of a server or of its cluster.
//!
//! - [`advise`]: `larder advise`
//! - [`report`]: `larder status`
//! - [`top`]: `larder top`
//! - [`events`]: `larder events`

pub mod advise;
pub mod events;
pub mod report;
pub mod top;

use anyhow::Context;

use crate::client::connection::ServerConnection;
use crate::client::endpoint::ServerTarget;
use crate::hub::overview::model::Overview;

/// Asks a server for the overview, at any of its client ports. The error is one line for the user.
pub fn fetch(connection: &mut ServerConnection) -> anyhow::Result<Overview> {
    let json = connection.call_text(&["OVERVIEW"])?;
    serde_json::from_str(&json).context("cannot read the overview; use the same release as the server")
}

/// Makes one request. It keeps the connection only after a success, since a late reply would pass for the next one.
fn ask(target: &ServerTarget, kept: &mut Option<ServerConnection>) -> anyhow::Result<Overview> {
    let mut connection = match kept.take() {
        Some(connection) => connection,
        None => ServerConnection::open(target)?,
    };
    let overview = fetch(&mut connection)?;
    *kept = Some(connection);
    Ok(overview)
}
