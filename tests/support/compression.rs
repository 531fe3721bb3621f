//! Other modes of compression than the default.
//!
//! With `LARDER_TEST_COMPRESS=1`, the servers of the harnesses compress every string and change the
//! dictionary often, unless a test sets one of the two parameters.

use larder::config::{Config, param};
use larder::hub::Hub;
use std::env;

/// A flag and its value.
pub type Flag = [&'static str; 2];

/// Compresses no string.
pub const NEVER: Flag = ["--compression", "no"];
/// Compresses every string, also those that do not shrink.
pub const ALWAYS: Flag = ["--debug-compress-all", "yes"];

/// Whether `LARDER_TEST_COMPRESS=1` is set.
pub fn is_forced() -> bool {
    env::var("LARDER_TEST_COMPRESS").is_ok_and(|value| value == "1")
}

/// The flags that a harness adds to those of a test.
pub fn flags(of_test: &[impl AsRef<str>]) -> Vec<&'static str> {
    let is_chosen = of_test
        .iter()
        .any(|flag| [NEVER[0], ALWAYS[0]].contains(&flag.as_ref()));
    if is_forced() && !is_chosen {
        ALWAYS.to_vec()
    } else {
        Vec::new()
    }
}

/// As [`flags`], for a server in this process.
pub fn configure(config: Config) -> Config {
    let is_chosen = [NEVER, ALWAYS].into_iter().any(|flag| {
        let parameter = parameter_of(flag);
        parameter.print(&config) != parameter.default
    });
    if is_forced() && !is_chosen {
        with(config, ALWAYS)
    } else {
        config
    }
}

/// Applies a flag to a configuration.
pub fn with(mut config: Config, flag: Flag) -> Config {
    assert!(
        parameter_of(flag).assign(&mut config, flag[1]).is_ok(),
        "{flag:?}"
    );
    config
}

fn parameter_of(flag: Flag) -> &'static param::Param {
    param::find(flag[0].trim_start_matches('-')).expect("there is such a parameter")
}

/// Changes the dictionary of a server without a timer thread, and sweeps a slice of each shard. The
/// caller holds no lock.
pub fn change_dictionary(hub: &Hub) {
    let now_ms = hub.clock.wall_ms();
    hub.keyspace.tick_compression(now_ms);
    for shard in 0..hub.keyspace.shards() {
        hub.keyspace.maintain(shard, now_ms, true);
    }
}
