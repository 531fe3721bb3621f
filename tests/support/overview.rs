//! Reads the overview of a server, at its client port and at its HTTP port.

use std::net::SocketAddr;

use larder::hub::overview::model::Overview;

use super::client::Client;
use super::http;
use super::server::wait_until;

/// The reply to OVERVIEW.
#[track_caller]
pub fn overview(client: &mut Client) -> Overview {
    parse(&client.line("OVERVIEW").text())
}

/// Asks for the overview until it meets a condition, and returns that one.
#[track_caller]
pub fn overview_when(
    client: &mut Client,
    what: &str,
    condition: impl Fn(&Overview) -> bool,
) -> Overview {
    let mut last = Overview::default();
    wait_until(what, || {
        last = overview(client);
        condition(&last)
    });
    last
}

/// The overview that an anonymous viewer of the page gets.
#[track_caller]
pub fn page_overview(address: SocketAddr) -> Overview {
    parse(
        &http::get(address, "/overview.json")
            .expect("the HTTP port answers")
            .1,
    )
}

/// An overview from its JSON form.
#[track_caller]
pub fn parse(json: &str) -> Overview {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{error} in {json}"))
}
