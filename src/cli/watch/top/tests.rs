//! The screen for a cluster in trouble, at several sizes.

use anyhow::anyhow;
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::Rect;

use super::screen::Screen;
use larder_client::endpoint::Endpoint;
use larder_cluster::health::HealthStatus;
use larder_hub::events::{Event, EventKind};
use larder_hub::overview::model::{
    Advice, Check, Condition, CurvePoint, HotKey, Load, NodeRow, Overview, Series, SlotRun,
};

const NOW_MS: u64 = 1_800_000_000_000;

/// Node c is down, its slots have no owner, and some of a's move to b. The requests have halved ten
/// seconds ago.
fn overview() -> Overview {
    let load = Load {
        requests: 500.0,
        hits: 3.0,
        misses: 1.0,
        keys: 1200,
        ..Load::default()
    };
    let node = |name: &str| NodeRow {
        name: name.to_owned(),
        load: Some(load),
        ..NodeRow::default()
    };
    let run = |start, end, owner, target| SlotRun {
        start,
        end,
        owner,
        target,
    };
    let point = |factor, limit_bytes, hit_ratio| CurvePoint {
        factor,
        limit_bytes,
        hit_ratio,
    };
    let failure = Event {
        id: "failure".to_owned(),
        at_ms: NOW_MS - 10_000,
        kind: EventKind::Failed,
        is_warning: true,
        node: "c".to_owned(),
        text: "c has failed".to_owned(),
        details: String::new(),
    };
    Overview {
        at_ms: NOW_MS,
        is_cluster: true,
        has_names: true,
        health: HealthStatus::Degraded,
        reason: "2 of 3 nodes serve".to_owned(),
        total: load,
        recent: Series {
            start_ms: NOW_MS - 20_000,
            step_ms: 1000,
            requests: [[1000; 10], [500; 10]].concat(),
            ..Series::default()
        },
        events: vec![failure],
        nodes: vec![
            node("a"),
            node("b"),
            NodeRow {
                condition: Condition::Down,
                load: None,
                ..node("c")
            },
        ],
        slots: vec![
            run(0, 4095, Some(0), None),
            run(4096, 8191, Some(0), Some(1)),
            run(8192, 12287, Some(1), None),
            run(12288, 16383, None, None),
        ],
        hot_keys: (0..40)
            .map(|at| HotKey {
                key: format!("商品:{at}"),
                ..HotKey::default()
            })
            .collect(),
        checks: vec![Check {
            subject: "Zones".to_owned(),
            finding: "x".repeat(200),
            ..Check::default()
        }],
        advice: Advice {
            curve: vec![point(0.5, 1 << 30, 0.7), point(1.0, 2 << 30, 0.75)],
            ..Advice::default()
        },
        ..Overview::default()
    }
}

fn screen(overview: Overview) -> Screen {
    Screen::new(Endpoint::Tcp("cache".to_owned(), 6379), overview, 0)
}

/// The text at 80 x 24, with one space between two words.
fn text(screen: &mut Screen, now_ms: u64) -> String {
    let mut buffer = Buffer::empty(Rect::new(0, 0, 80, 24));
    screen.draw(&mut buffer, now_ms);
    let rows = buffer
        .content
        .chunks(80)
        .map(|row| row.iter().map(|cell| cell.symbol()).collect::<String>());
    rows.map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ") + "\n")
        .collect()
}

#[track_caller]
fn check(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part} in\n{text}");
    }
}

#[test]
fn the_first_screen_explains_the_cache() {
    let shown = text(&mut screen(overview()), 0);
    check(
        &shown,
        &[
            "DEGRADED 2 of 3 nodes serve",
            "the next node may stop",
            "failed: Zones",
            "! c has failed",
        ],
    );
    check(
        &shown,
        &[
            "requests 500/s ▇▇▇▇▇▄▄▄▄▄ max 1,000/s",
            "─!──── now",
            "hit ratio 75.0 %",
        ],
    );
    check(
        &shown,
        &[
            "■>>>",
            ">···",
            "·+++",
            "+■■■",
            "c down - - - ···",
            "no owner ···",
            "4,096 slots from a to b",
        ],
    );
}

#[test]
fn an_outdated_screen_permits_no_stop() {
    let mut screen = screen(overview());
    let late = text(&mut screen, 5000);
    check(
        &late,
        &[
            "OFFLINE no overview from cache:6379 for 5 s",
            "the reply is late",
        ],
    );
    assert!(!late.contains("may stop"), "{late}");
    screen.receive(
        Ok(Overview {
            stop_obstacle: Some("c is down".to_owned()),
            ..overview()
        }),
        5000,
    );
    check(
        &text(&mut screen, 5000),
        &["DEGRADED", "stop no node now: c is down"],
    );
    screen.receive(Err(anyhow!("connection refused")), 6000);
    check(
        &text(&mut screen, 6000),
        &["OFFLINE", "reason connection refused", "500/s"],
    );
}

#[test]
fn keys_choose_and_scroll_a_tab() {
    let mut screen = screen(overview());
    screen.press(KeyCode::Left);
    check(
        &text(&mut screen, 0),
        &["1 GB 70.0 % -5.0 ■", "2 GB 75.0 % now ■"],
    );
    screen.press(KeyCode::Char('3'));
    check(&text(&mut screen, 0), &[":0 0/s", "↓ more"]);
    for _ in 0..10 {
        screen.press(KeyCode::PageDown);
    }
    check(&text(&mut screen, 0), &[":39 0/s", "Prefixes", "↑ more"]);
}

#[test]
fn all_tabs_fit_any_terminal() {
    for overview in [overview(), Overview::default()] {
        let mut screen = screen(overview);
        for key in "123456h9".chars() {
            screen.press(KeyCode::Char(key));
            for width in [0, 1, 2, 10, 37, 38, 48, 139, 140, 400] {
                for height in [0, 1, 7, 60] {
                    screen.draw(&mut Buffer::empty(Rect::new(0, 0, width, height)), 0);
                }
            }
        }
    }
}
