//! A page in headless Chromium, which `browser.js` drives with Playwright.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;
use std::time::Instant;

use serde_json::{Value, json};

use super::cluster::{LIMIT, PAUSE};
use super::paths::in_repository;
use super::tool::is_installed;

/// An open page. Selectors are those of Playwright, which include those of CSS.
pub struct Browser {
    driver: Child,
    replies: BufReader<ChildStdout>,
}

/// Whether Chromium and Playwright are installed. If not, skips the test.
#[track_caller]
pub fn has_browser() -> bool {
    is_installed("chromium", &["--version"])
        && is_installed("node", &["-e", "require('playwright-core')"])
}

impl Browser {
    /// Starts a browser for this page. The host `cache.test` is 127.0.0.1.
    #[track_caller]
    pub fn open(url: &str) -> Browser {
        let mut command = Command::new("node");
        command
            .arg(in_repository("tests/support/browser.js"))
            .arg(url)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut driver = command.spawn().expect("node runs");
        let replies = BufReader::new(driver.stdout.take().expect("a pipe"));
        Browser { driver, replies }
    }

    /// Runs an action of `browser.js` with its arguments, and returns its result.
    #[track_caller]
    pub fn act(&mut self, words: &[&str]) -> Value {
        writeln!(
            self.driver.stdin.as_ref().expect("a pipe"),
            "{}",
            json!(words)
        )
        .expect("the driver runs");
        let mut line = String::new();
        self.replies.read_line(&mut line).expect("the driver runs");
        serde_json::from_str(&line)
            .unwrap_or_else(|_| panic!("{words:?} has failed; the driver's error is above"))
    }

    /// The value of a JavaScript expression in the page.
    #[track_caller]
    pub fn evaluate(&mut self, expression: &str) -> Value {
        self.act(&["evaluate", expression])
    }

    /// The text of all visible elements that match, each from a new line.
    #[track_caller]
    pub fn text(&mut self, selector: &str) -> String {
        self.act(&["text", selector])
            .as_str()
            .expect("a text")
            .to_owned()
    }

    /// Waits for a condition. After [`LIMIT`] it panics with `what` and the text of the page.
    #[track_caller]
    pub fn wait(&mut self, what: &str, mut condition: impl FnMut(&mut Browser) -> bool) {
        let deadline = Instant::now() + LIMIT;
        while !condition(self) {
            assert!(
                Instant::now() < deadline,
                "no {what}: {:?}\n{}",
                self.problems(),
                self.text("body")
            );
            thread::sleep(10 * PAUSE);
        }
    }

    /// Waits until the visible text of the elements contains `part`.
    #[track_caller]
    pub fn wait_for_text(&mut self, selector: &str, part: &str) {
        self.wait(&format!("{part} in {selector}"), |browser| {
            browser.text(selector).contains(part)
        });
    }

    /// The exceptions, the messages in the console, and the requests to other origins so far.
    #[track_caller]
    pub fn problems(&mut self) -> Vec<String> {
        serde_json::from_value(self.act(&["problems"])).expect("a list of texts")
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // This closes the driver's input, at which it ends Chromium. A killed driver would leave
        // Chromium's files behind.
        let _ = self.driver.wait();
    }
}
