//! Runs the fuzz targets under libFuzzer. `LARDER_FUZZ_TARGET` selects the target (see `run`).
#![no_main]

mod targets;

use std::sync::OnceLock;

fn chosen() -> fn(&[u8]) {
    let name = std::env::var("LARDER_FUZZ_TARGET").expect("LARDER_FUZZ_TARGET names a target");
    let target = targets::ALL.iter().find(|(known, _)| *known == name);
    target
        .expect("LARDER_FUZZ_TARGET is one of those in targets/mod.rs")
        .1
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    static CHOSEN: OnceLock<fn(&[u8])> = OnceLock::new();
    CHOSEN.get_or_init(chosen)(input);
});
