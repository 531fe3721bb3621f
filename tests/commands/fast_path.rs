//! A batch tests the state of its session once. A command that changes it holds for the very next
//! request all the same.

use support::client::encode;
use support::server::Server;

/// Sends the lines in one piece, behind enough reads to take the fast path, and returns the replies
/// to them, of which there are `count`.
fn replies(lines: &[&str], count: usize) -> Vec<String> {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check("SET key value", "OK");

    let all = ["GET key"; 3].iter().chain(lines);
    let requests = all.flat_map(|line| encode(&Vec::from_iter(line.split(' '))));
    client.send_raw(&Vec::from_iter(requests));
    let replies = Vec::from_iter((0..3 + count).map(|_| client.receive().to_string()));
    replies[3..].to_vec()
}

#[test]
fn a_transaction_queues_the_next_request() {
    assert_eq!(replies(&["MULTI", "GET key"], 2), ["OK", "QUEUED"]);
}

#[test]
fn a_lost_permission_refuses_the_next_request() {
    let replies = replies(&["ACL SETUSER default -get", "GET key"], 2);
    assert!(replies[1].contains("NOPERM"), "{replies:?}");
}

#[test]
fn a_subscription_refuses_the_next_request() {
    let replies = replies(&["SUBSCRIBE news", "GET key"], 2);
    assert!(replies[1].contains("Can't execute 'get'"), "{replies:?}");
}

#[test]
fn the_reply_to_the_next_request_is_skipped() {
    assert_eq!(
        replies(&["CLIENT REPLY SKIP", "GET key", "STRLEN key"], 1),
        ["5"]
    );
}
