//! The state of the viewer, and its picture: the health status above, the chosen tab, and the keys
//! below.

use ratatui::buffer::Buffer;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Widget};

use crate::table::cut;
use crate::watch::report;
use crate::watch::top::charts::Period;
use crate::watch::top::lines::{
    BAD, FAINT, GOOD, Lines, NORMAL, STRONG, WARNING, beside, labelled, wrapped,
};
use crate::watch::top::tabs::{TABS, View};
use larder_base::text::{counted, duration, time_of_day};
use larder_client::endpoint::Endpoint;
use larder_cluster::health::HealthStatus;
use larder_hub::overview::model::Overview;

/// The age from which an overview is outdated, although the next request has not failed yet.
const OUTDATED_MS: u64 = 4000;
const SELECTED: Style = STRONG.add_modifier(Modifier::REVERSED);

/// The newest overview, and the choices of the user.
pub(crate) struct Screen {
    endpoint: Endpoint,
    overview: Overview,
    /// The time of the overview's arrival, on the clock of the caller.
    received_ms: u64,
    /// The reason why the newest request has failed, if it has.
    failure: Option<String>,
    /// A position in [`TABS`].
    tab: usize,
    period: Period,
    /// Lines of the tab above the visible ones.
    scrolled: usize,
    /// Visible lines of the tab in the last frame.
    page_height: usize,
}

impl Screen {
    /// Begins at the first tab. `now_ms` is from a monotonic clock, as for the other methods.
    pub(crate) fn new(endpoint: Endpoint, overview: Overview, now_ms: u64) -> Self {
        Self {
            endpoint,
            overview,
            received_ms: now_ms,
            failure: None,
            tab: 0,
            period: Period::Minute,
            scrolled: 0,
            page_height: 0,
        }
    }

    /// Takes the result of a request. After a failure, the last overview stays.
    pub(crate) fn receive(&mut self, reply: anyhow::Result<Overview>, now_ms: u64) {
        match reply {
            Ok(overview) => {
                self.overview = overview;
                self.received_ms = now_ms;
                self.failure = None;
            }
            Err(why) => self.failure = Some(format!("{why:#}")),
        }
    }

    /// Handles a key.
    pub(crate) fn press(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char(digit @ '1'..='9') => self.select(digit as usize - '1' as usize),
            KeyCode::Tab | KeyCode::Right => self.select((self.tab + 1) % TABS.len()),
            KeyCode::BackTab | KeyCode::Left => {
                self.select((self.tab + TABS.len() - 1) % TABS.len())
            }
            KeyCode::Down | KeyCode::Char('j') => self.scrolled += 1,
            KeyCode::Up | KeyCode::Char('k') => self.scrolled = self.scrolled.saturating_sub(1),
            KeyCode::PageDown | KeyCode::Char(' ') => self.scrolled += self.page_height,
            KeyCode::PageUp => self.scrolled = self.scrolled.saturating_sub(self.page_height),
            KeyCode::Char('h') => {
                self.period = if self.period == Period::Hour {
                    Period::Minute
                } else {
                    Period::Hour
                };
                self.select(0);
            }
            _ => {}
        }
    }

    fn select(&mut self, tab: usize) {
        if tab < TABS.len() {
            self.tab = tab;
            self.scrolled = 0;
        }
    }

    /// Fills a buffer of any size.
    pub(crate) fn draw(&mut self, buffer: &mut Buffer, now_ms: u64) {
        let area = buffer.area;
        let width = usize::from(area.width);
        let age_ms = now_ms.saturating_sub(self.received_ms);
        let is_outdated = self.failure.is_some() || age_ms >= OUTDATED_MS;
        let mut lines = self.title(width);
        lines.extend(if is_outdated {
            self.silence(age_ms, width)
        } else {
            self.health(width)
        });
        lines.push(Line::default());

        let height = usize::from(area.height).saturating_sub(lines.len() + 1);
        let view = View {
            overview: &self.overview,
            endpoint: &self.endpoint,
            period: self.period,
            width,
            height,
        };
        let body = (TABS[self.tab].lines)(view);
        let hidden = body.len().saturating_sub(height);
        self.scrolled = self.scrolled.min(hidden);
        self.page_height = height;
        let visible = body.into_iter().skip(self.scrolled).take(height);
        lines.extend(visible.map(|line| {
            if is_outdated {
                line.patch_style(FAINT)
            } else {
                line
            }
        }));
        Paragraph::new(lines).render(area, buffer);
        if height > 0 {
            let last_line = Rect {
                y: area.bottom() - 1,
                height: 1,
                ..area
            };
            Paragraph::new(self.footer(hidden, width)).render(last_line, buffer);
        }
    }

    /// The server, its size, and the time of the overview.
    fn title(&self, width: usize) -> Lines {
        let Overview {
            source,
            total,
            at_ms,
            ..
        } = &self.overview;
        let time = format!("{} UTC", time_of_day(*at_ms));
        let column = width.saturating_sub(time.len());
        let name = Span::styled("Larder   ", STRONG);
        let contents = format!(
            "{}, {}",
            counted(total.keys, "key"),
            counted(total.clients, "client")
        );
        let address = self.endpoint.to_string();
        let server = if *source == address {
            address
        } else {
            format!("{source} at {address}")
        };
        let text = cut(
            &format!("{contents} · {server}"),
            column.saturating_sub(name.width() + 1),
        );
        beside(
            vec![Line::from(vec![name, Span::raw(text)])],
            vec![Span::styled(time, FAINT).into()],
            column,
        )
    }

    /// The health status with the next step, the state of a rollout, and the subjects of the failed
    /// checks.
    fn health(&self, width: usize) -> Lines {
        let overview = &self.overview;
        let color = match overview.health {
            HealthStatus::Ok => GOOD,
            HealthStatus::Degraded => WARNING,
            HealthStatus::Down => BAD,
        };
        let mut lines = banner(
            &overview.health.name().to_uppercase(),
            color,
            &overview.reason,
            width,
        );
        lines.extend(labelled("next", &overview.next_step, NORMAL, width));
        match report::rollout(overview) {
            Some(text) if overview.stop_obstacle.is_some() => {
                lines.extend(labelled("rollout", &text, WARNING, width))
            }
            Some(text) => {
                let text = format!(
                    "{text}; the cluster survives {}",
                    counted(overview.survivable_failures as u64, "failure")
                );
                lines.extend(labelled("rollout", &text, NORMAL, width));
            }
            None => {}
        }
        let failed: Vec<&str> = overview
            .checks
            .iter()
            .filter(|check| !check.is_ok)
            .map(|check| check.subject.as_str())
            .collect();
        if !failed.is_empty() {
            lines.extend(labelled(
                "checks",
                &format!("failed: {}; press 2", failed.join(", ")),
                WARNING,
                width,
            ));
        }
        lines
    }

    /// The lines that replace the health status while the server does not answer. An old one might
    /// permit a stop.
    fn silence(&self, age_ms: u64, width: usize) -> Lines {
        let text = format!(
            "no overview from {} for {}; trying again",
            self.endpoint,
            duration(age_ms)
        );
        let mut lines = banner("OFFLINE", BAD, &text, width);
        lines.extend(labelled(
            "reason",
            self.failure.as_deref().unwrap_or("the reply is late"),
            NORMAL,
            width,
        ));
        lines
    }

    /// The tabs and the other keys. `hidden` lines of the tab do not fit.
    fn footer(&self, hidden: usize, width: usize) -> Lines {
        let mut tabs = Line::default();
        for (at, tab) in TABS.iter().enumerate() {
            tabs.push_span(Span::styled(
                format!(" {} {} ", at + 1, tab.name),
                if at == self.tab { SELECTED } else { NORMAL },
            ));
        }
        let hint = match self.period {
            _ if self.scrolled < hidden => "↓ more",
            _ if hidden > 0 => "↑ more",
            _ if self.tab != 0 => "",
            Period::Minute => "h hour",
            Period::Hour => "h minute",
        };
        let keys = Span::styled(format!("{hint}  q quit"), FAINT);
        let column = width.saturating_sub(keys.width());
        beside(vec![tabs], vec![keys.into()], column)
    }
}

/// A word on a colored ground, and a text after it.
fn banner(word: &str, color: Style, text: &str, width: usize) -> Lines {
    let word = Span::styled(format!("{word:^8}"), color.patch(SELECTED));
    let mut lines = wrapped(Span::raw(" ".repeat(word.width() + 1)), text, STRONG, width);
    if let Some(first) = lines.first_mut() {
        first.spans.splice(..1, [word, Span::raw(" ")]);
    }
    lines
}
