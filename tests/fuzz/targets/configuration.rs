//! Fuzz target: configuration files. Any text either fails with a message, or results in a
//! configuration that survives writing and reading.

use larder::config::error::SettingError;
use larder::config::redis::Dialect;
use larder::config::{Config, file, param, sources};

fn read(text: &str) -> Result<Config, SettingError> {
    let mut settings = file::parse("fuzzed", text)?;
    // These would read files of the machine.
    settings.retain(|setting| !setting.name.to_ascii_lowercase().ends_with("-file"));
    Ok(sources::configure(&settings, Dialect::Larder)?.config)
}

pub fn run(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    match read(text) {
        Err(message) => assert!(!message.0.is_empty()),
        Ok(config) => {
            let written = file::render(&sources::Startup {
                config: config.clone(),
                ..Default::default()
            });
            let again = read(&written).unwrap_or_else(|why| panic!("{why}\n{written}"));
            for param in param::effective() {
                assert_eq!(param.print(&again), param.print(&config), "{written}");
            }
        }
    }
}
