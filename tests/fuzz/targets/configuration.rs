//! Fuzz target: configuration files. Any text either fails with a message, or results in a configuration that
//! survives writing and reading.

use larder::config::{Config, file, sources};

pub fn run(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    let mut config = Config::default();
    let outcome = file::parse("fuzzed", text).and_then(|settings| sources::apply(&mut config, &settings));
    match outcome {
        Err(message) => assert!(!message.0.is_empty()),
        Ok(()) => {
            let written = file::render(&config, &[]);
            let mut again = Config::default();
            let read =
                file::parse("written", &written).and_then(|settings| sources::apply(&mut again, &settings));
            assert_eq!(read, Ok(()), "{written}");
            assert_eq!(again, config, "{written}");
        }
    }
}
