//! The terminal while `larder top` runs: it is set up, drawn, and restored on every way out.

use std::env;
use std::io;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui::style::{Color, Style};

use crate::signals;
use crate::watch::top::feed;
use crate::watch::top::screen::Screen;
use larder_base::clock::Clock;
use larder_client::endpoint::ServerTarget;
use larder_hub::overview::model::Overview;

/// The longest wait for a key, after which the loop looks for a reply or a signal.
const KEY_WAIT: Duration = Duration::from_millis(100);
/// The longest time between two frames, so that the age of a missing reply counts up.
const FRAME_MS: u64 = 1000;

/// Shows the server until the user quits or a signal arrives.
pub(crate) fn show(target: &ServerTarget, first: Overview) -> io::Result<()> {
    let stop_signal = signals::watch()?;
    // `try_init` also installs a panic hook that restores the terminal.
    let shown = ratatui::try_init()
        .and_then(|mut terminal| run(&mut terminal, target, first, &stop_signal));
    let restored = ratatui::try_restore();
    shown.and(restored)
}

fn run(
    terminal: &mut DefaultTerminal,
    target: &ServerTarget,
    first: Overview,
    stop_signal: &Receiver<()>,
) -> io::Result<()> {
    let clock = Clock::system();
    let now_ms = || clock.boot_ns() / 1_000_000;
    let has_color = env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let replies = feed::start(target.clone())?;
    let events = read_events()?;
    let mut screen = Screen::new(target.endpoint.clone(), first, now_ms());
    let mut next_frame_ms = 0;
    while stop_signal.try_recv().is_err() {
        if let Ok(reply) = replies.try_recv() {
            screen.receive(reply, now_ms());
            next_frame_ms = 0;
        }
        if now_ms() >= next_frame_ms {
            terminal.draw(|frame| {
                let buffer = frame.buffer_mut();
                screen.draw(buffer, now_ms());
                // crossterm knows NO_COLOR too, but then each change of color resets bold and
                // reversed text.
                if !has_color {
                    buffer.set_style(buffer.area, Style::new().fg(Color::Reset));
                }
            })?;
            next_frame_ms = now_ms() + FRAME_MS;
        }
        if let Ok(event) = events.recv_timeout(KEY_WAIT) {
            match event? {
                Event::Key(key) if is_quit(key) => break,
                Event::Key(key) => screen.press(key.code),
                _ => {}
            }
            next_frame_ms = 0;
        }
    }
    Ok(())
}

/// Reads keys on a thread of their own. crossterm never returns from a read of a closed terminal,
/// and the program must end then.
fn read_events() -> io::Result<Receiver<io::Result<Event>>> {
    let (sender, events) = mpsc::sync_channel(0);
    thread::Builder::new().spawn(move || while sender.send(event::read()).is_ok() {})?;
    Ok(events)
}

/// In raw mode, Ctrl-C is a key and not a signal.
fn is_quit(key: KeyEvent) -> bool {
    key.code == KeyCode::Char('q')
        || key.code == KeyCode::Char('c') && key.modifiers == KeyModifiers::CONTROL
}
