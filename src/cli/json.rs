//! JSON output of the subcommands.

use std::fmt::Write;

/// A JSON object under construction.
#[derive(Default)]
pub struct JsonObject(Vec<String>);

impl JsonObject {
    fn member(&mut self, name: &str, value: String) {
        self.0.push(format!("{}:{value}", quoted(name)));
    }

    pub fn text(&mut self, name: &str, value: &str) {
        self.member(name, quoted(value));
    }

    pub fn number(&mut self, name: &str, value: Option<u64>) {
        self.member(name, value.map_or_else(|| "null".to_owned(), |value| value.to_string()));
    }

    pub fn list(&mut self, name: &str, values: impl Iterator<Item = String>) {
        self.member(name, format!("[{}]", values.collect::<Vec<_>>().join(",")));
    }

    pub fn finish(self) -> String {
        format!("{{{}}}", self.0.join(","))
    }
}

/// A JSON string.
pub fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for char in text.chars() {
        match char {
            '"' | '\\' => quoted.extend(['\\', char]),
            control if control < ' ' => {
                let _ = write!(quoted, "\\u{:04x}", u32::from(control));
            }
            other => quoted.push(other),
        }
    }
    quoted.push('"');
    quoted
}
