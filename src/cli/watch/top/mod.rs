//! `larder top`: the overview in a terminal, or once for a script.
//!
//! All parts of the screen are lists of lines for a given width. The tabs stack them, and `--once`
//! prints them.
//!
//! ```text
//! terminal  raw mode, keys and signals
//! feed      the thread that asks the server
//! screen    the state of the viewer, with header, tab and footer
//! tabs      the arrangement of the sections
//! sections  the tables and texts
//! charts    the history and the curve of the advice
//! slots     the hash slots by owner
//! lines     styles, wrapping and columns
//! ```

mod charts;
mod feed;
mod lines;
mod screen;
mod sections;
mod slots;
mod tabs;
mod terminal;
#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal};

use anyhow::Context;
use clap::Args;

use crate::health::HealthReport;
use crate::output::Output;
use crate::watch::{fetch, report};
use larder_client::endpoint::ServerTarget;
use larder_hub::overview::model::Overview;

/// Width of the report of `--once`. It has room for the longest name of a key.
const REPORT_WIDTH: usize = 200;

/// The flags of `larder top`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct TopArgs {
    /// Print one report as unstyled text, as without a terminal; exit as `larder status` does
    #[arg(long)]
    once: bool,
    /// Print everything as one JSON object; exit as `larder status` does
    #[arg(long)]
    json: bool,
}

/// Runs `larder top`.
///
/// # Errors
/// One line for the user, if the first request or the terminal fails. Later requests that fail show
/// on the screen.
pub(crate) fn run(target: &ServerTarget, args: TopArgs) -> anyhow::Result<Output> {
    let overview = fetch(target)?;
    let health = HealthReport::of(&overview);
    if args.json {
        return Ok(health.output(serde_json::to_string(&overview)? + "\n"));
    }
    if args.once || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Ok(health.output(unstyled_text(&overview, target)));
    }
    terminal::show(target, overview).context("cannot use the terminal; try `larder top --once`")?;
    Ok(Output::default())
}

/// The report of `--once`: that of `larder status`, and the sections that it lacks.
fn unstyled_text(overview: &Overview, target: &ServerTarget) -> String {
    let mut text = report::summary(overview) + "\n";
    for line in tabs::report(overview, &target.endpoint, REPORT_WIDTH) {
        text += line.to_string().trim_end();
        text.push('\n');
    }
    text
}
