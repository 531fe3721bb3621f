//! Cached pages that an application has invalidated by a counter for each. It takes a missing
//! counter for 0, so a page that outlives its counter is served again.

use super::client::{Client, encode};

const PAGES: usize = 100;
/// Rounds of a flood, each of about 100 KB.
const ROUNDS: usize = 200;

/// Sends a line for each number, which replaces `#`. Returns the integer replies.
fn for_numbers(client: &mut Client, line: &str, count: usize) -> Vec<i64> {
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

/// The other keys that fill the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flood {
    UnreadPages,
    PagesInUse,
    ShortKeys,
    /// Their memory is freed after their write.
    Scripts,
}

impl Flood {
    pub const ALL: [Self; 4] = [
        Self::UnreadPages,
        Self::PagesInUse,
        Self::ShortKeys,
        Self::Scripts,
    ];

    pub fn write(self, round: usize, client: &mut Client) {
        let key = format!("other:{round}:#");
        let (line, count) = match self {
            Self::UnreadPages | Self::PagesInUse => {
                (format!("SET {key} {} EX 1000", "x".repeat(1000)), 100)
            }
            Self::ShortKeys => (format!("SET {key} {}", "x".repeat(60)), 1000),
            Self::Scripts => (
                format!("EVAL return(redis.call('SETRANGE',KEYS[1],5000,1)) 1 {key}"),
                20,
            ),
        };
        for_numbers(client, &line, count);
        if matches!(self, Self::PagesInUse | Self::Scripts) {
            for_numbers(client, &format!("TOUCH {key} {key}"), count);
        }
    }
}

/// The commands of an application for the counter `tag:#` of the key `page:#`.
#[derive(Clone, Copy, Debug)]
pub struct Site {
    /// It runs before the page is cached.
    pub before: &'static str,
    pub invalidation: &'static str,
    pub page_db: usize,
}

impl Site {
    pub const DRUPAL: Self = Self {
        before: "GET tag:#",
        invalidation: "INCR tag:#",
        page_db: 0,
    };

    fn for_pages(self, client: &mut Client, line: &str) -> Vec<i64> {
        client.check(&format!("SELECT {}", self.page_db), "OK");
        let integers = for_numbers(client, line, PAGES);
        client.check("SELECT 0", "OK");
        integers
    }

    pub fn publish_and_invalidate(self, client: &mut Client) {
        for_numbers(client, self.before, PAGES);
        self.for_pages(client, &format!("SET page:# {} EX 1000", "x".repeat(1000)));
        for _ in 0..3 {
            self.for_pages(client, "GET page:#");
        }
        for_numbers(client, self.invalidation, PAGES);
    }

    /// Checks that no page has outlived its counter, and touches neither. Returns the number of
    /// counters.
    pub fn check(self, client: &mut Client) -> usize {
        let counters = for_numbers(client, "EXISTS tag:#", PAGES);
        let pages = self.for_pages(client, "EXISTS page:#");
        let revived = pages
            .iter()
            .zip(&counters)
            .filter(|(page, counter)| page > counter)
            .count();
        assert_eq!(revived, 0, "pages have outlived their counters: {self:?}");
        counters.iter().sum::<i64>() as usize
    }

    /// Checks after each round of a flood, until the counters are evicted. Only keys that nobody
    /// reads never displace them.
    pub fn check_under(self, flood: Flood, client: &mut Client) {
        assert_eq!(self.check(client), PAGES);
        for round in 0..ROUNDS {
            flood.write(round, client);
            if self.check(client) == 0 {
                return;
            }
        }
        assert_eq!(
            flood,
            Flood::UnreadPages,
            "the counters are never evicted: {self:?}"
        );
    }
}
