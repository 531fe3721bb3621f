//! Cached pages that an application has invalidated by a counter for each. It takes a missing
//! counter for 0, so a page that outlives its counter is served again.

use super::client::{Client, encode};
use super::server::wait_until;

const PAGES: usize = 100;
/// Rounds of a flood, each of about 100 KB.
const ROUNDS: usize = 200;

/// Sends a line for each number, which replaces `#`. Returns the integer replies.
pub fn for_numbers(client: &mut Client, line: &str, count: usize) -> Vec<i64> {
    let request = |number: usize| {
        encode(
            &line
                .replace('#', &number.to_string())
                .split(' ')
                .collect::<Vec<_>>(),
        )
    };
    client.send_raw(&(0..count).map(request).collect::<Vec<_>>().concat());
    let mut integers = Vec::new();
    for _ in 0..count {
        let reply = client.receive();
        assert!(!reply.is_error(), "{line}: {reply}");
        integers.extend(reply.to_string().parse::<i64>());
    }
    integers
}

/// Writes and reads about 100 KB of other pages.
pub fn flood(client: &mut Client, round: usize) {
    let key = format!("other:{round}:#");
    for_numbers(client, &format!("SET {key} {}", "x".repeat(1000)), 100);
    for_numbers(client, &format!("TOUCH {key} {key}"), 100);
}

/// Caches and reads the keys `page:#`, and later increments their counters `tag:#`, as Drupal does.
pub fn publish_and_invalidate(client: &mut Client) {
    for_numbers(client, &format!("SET page:# {}", "x".repeat(1000)), PAGES);
    for _ in 0..3 {
        for_numbers(client, "GET page:#", PAGES);
    }

    wait_until(
        "a second has passed, which Redis needs to tell two uses apart",
        || !for_numbers(client, "OBJECT IDLETIME page:#", PAGES).contains(&0),
    );
    for_numbers(client, "INCR tag:#", PAGES);
}

/// Checks that no page has outlived its counter, and touches neither. Returns the number of
/// counters.
fn check(client: &mut Client) -> usize {
    let counters = for_numbers(client, "EXISTS tag:#", PAGES);
    let pages = for_numbers(client, "EXISTS page:#", PAGES);
    let revived = pages
        .iter()
        .zip(&counters)
        .filter(|(page, counter)| page > counter)
        .count();
    assert_eq!(revived, 0, "pages have outlived their counters");
    counters.iter().sum::<i64>() as usize
}

/// Checks after each round of a flood, until the counters are evicted.
pub fn check_under_flood(client: &mut Client) {
    assert_eq!(check(client), PAGES);
    for round in 0..ROUNDS {
        flood(client, round);
        if check(client) == 0 {
            return;
        }
    }
    panic!("the counters are never evicted");
}
