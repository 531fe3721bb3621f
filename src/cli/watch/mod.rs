//! The subcommands that show the [`Overview`] of a server or of its cluster.
//!
//! - [`advise`]: `larder advise`
//! - [`report`]: `larder status`
//! - [`events`]: `larder events`

pub(crate) mod advise;
pub(crate) mod events;
pub(crate) mod report;

use anyhow::Context;

use crate::target::{require_larder, with_address};
use larder_hub::overview::model::Overview;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;

/// Asks a server for the overview, at any of its client ports. The error is one line for the user.
pub(crate) fn fetch(target: &ServerTarget) -> anyhow::Result<Overview> {
    ask(target, &mut None)
}

/// Makes one request. It keeps the connection only after a success, since a late reply would pass
/// for the next one.
fn ask(target: &ServerTarget, kept: &mut Option<ServerConnection>) -> anyhow::Result<Overview> {
    let mut connection = match kept.take() {
        Some(connection) => connection,
        None => ServerConnection::open(target)?,
    };
    let reply = connection.call_text(&["OVERVIEW"]);
    if let Err(error) = &reply
        && error.to_string().starts_with("ERR unknown command")
    {
        require_larder(target)?;
    }
    let mut overview: Overview = serde_json::from_str(&reply?)
        .context("cannot read the overview; use the same release as the server")?;
    overview.next_step = with_address(&overview.next_step, &target.endpoint);
    for check in &mut overview.checks {
        check.next_step = with_address(&check.next_step, &target.endpoint);
    }
    *kept = Some(connection);
    Ok(overview)
}
