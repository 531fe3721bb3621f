//! Commands, links and replicas copy large values. Clients that read their replies stay connected,
//! and the bound holds.

use support::compression::NEVER;
use support::limits::copies::{FLAGS, check_peaks, check_pipelines};
use support::server::{Server, wait_until};

#[test]
fn copies_are_bounded_on_a_single_server() {
    let server = Server::start(&[&FLAGS[..], &NEVER[..]].concat());
    check_pipelines(server.address(), &[server.pid()]);
}

/// The cache fills faster than the timer measures its free memory.
#[test]
fn a_reply_cannot_take_the_memory_that_keys_have_just_taken() {
    let server = Server::start(&[&FLAGS[..], &NEVER[..]].concat());
    let mut client = server.connect();
    for number in 0..60 {
        client.check(&format!("SETRANGE fill:{number} 999999 x"), "1000000");
    }
    let script = "local t, v = {}, string.rep('v', 100000) for i = 1, 700 do t[i] = v end return t";
    client.send(&["EVAL", script, "0"]);
    let mut observer = server.connect();
    wait_until("the script has run", || {
        observer
            .line("INFO commandstats")
            .to_string()
            .contains("cmdstat_eval")
    });
    check_peaks(&[server.pid()], "a reply after fast writes");
}
