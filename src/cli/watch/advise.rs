//! `larder advise`: the worth of more or less memory in words and as a chart, and the suggested
//! rules.

use std::fmt::Write;
use std::thread;
use std::time::Duration;

use crate::target::address_flags;
use crate::watch::fetch;
use larder_base::text::size;
use larder_hub::overview::model::{Advice, CurvePoint};
use larder_redis_client::endpoint::{Endpoint, ServerTarget};

/// The note below suggested rules.
pub(crate) const RULES_NOTE: &str =
    "A rule inherits nothing. Add the options that PREFIX LIST shows for these keys now.";
/// Columns of the bar for a hit ratio of 100 %.
const BAR_COLUMNS: usize = 40;
/// Further requests while the nodes estimate the gain of compression, and the pause before each.
const REPEATS_MAX: usize = 10;
const REPEAT_PAUSE: Duration = Duration::from_millis(500);

/// Returns the text to print. The error is one line for the user.
pub(crate) fn run(target: &ServerTarget, json: bool) -> anyhow::Result<String> {
    let mut advice = fetch(target)?.advice;
    for _ in 0..REPEATS_MAX {
        if !advice.is_incomplete {
            break;
        }
        thread::sleep(REPEAT_PAUSE);
        advice = fetch(target)?.advice;
    }
    Ok(if json {
        serde_json::to_string(&advice)? + "\n"
    } else {
        render(&advice, &target.endpoint)
    })
}

fn render(advice: &Advice, endpoint: &Endpoint) -> String {
    let mut text = advice.sentences.join("\n") + "\n";
    if let Some(present) = advice.curve.iter().find(|point| point.factor >= 1.0) {
        text.push('\n');
        for point in &advice.curve {
            text += &chart_line(point, present);
        }
    }
    if !advice.waits.is_empty() {
        let _ = writeln!(text, "\n{}", advice.waits.join("\n"));
    }
    for rule in &advice.rules {
        let _ = writeln!(
            text,
            "\n{}\n  larder cli {} {}",
            rule.reason,
            address_flags(endpoint),
            rule.command
        );
    }
    if !advice.rules.is_empty() {
        let _ = writeln!(text, "\n{RULES_NOTE}");
    }
    text
}

fn chart_line(point: &CurvePoint, present: &CurvePoint) -> String {
    let filled = ((point.hit_ratio * BAR_COLUMNS as f64).round() as usize).min(BAR_COLUMNS);
    let bar = "█".repeat(filled) + &"·".repeat(BAR_COLUMNS - filled);
    let change = if point == present {
        "now".into()
    } else {
        format!("{:+.1}", (point.hit_ratio - present.hit_ratio) * 100.0)
    };
    format!(
        "{:>8}  {bar}  {:>5.1} %  {change:>5}\n",
        size(point.limit_bytes),
        point.hit_ratio * 100.0
    )
}
