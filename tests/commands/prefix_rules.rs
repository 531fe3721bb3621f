//! PREFIX SET, DEL and LIST, and the effects of rules on a single server.

use crate::support::server::{Server, both_protocols};

#[test]
fn rules_are_set_replaced_listed_and_removed() {
    let server = Server::start(&[]);
    server.connect().check_all(
        r#"
        PREFIX LIST                                  => []
        PREFIX SET a: GUARD yes JITTER 10            => OK
        PREFIX SET a: db 3 evict NO ttl 5 maxttl 9   => OK
        PREFIX SET a: JITTER 50                      => OK
        PREFIX DEL a: DB 2                           => 0
        PREFIX DEL a:                                => 1
        PREFIX DEL a:                                => 0
        PREFIX LIST => [["prefix", "a:", "db", 3, "guard", "no", "jitter", 0, "ttl", 5, "maxttl", 9, "evict", "no", "source", "command"]]
        PREFIX DEL a: DB 3                           => 1
        PREFIX LIST                                  => []
        "#,
    );
}

#[test]
fn an_invalid_rule_is_refused() {
    both_protocols(&["--databases", "4"], |_, client| {
        client.check_all(
            r#"
            PREFIX SET a JITTER 51         => -ERR JITTER must be an integer between 0 and 50
            PREFIX SET a TTL -1            => -ERR TTL must be an integer between 0 and 4294967295
            PREFIX SET a MAXTTL 4294967296 => -ERR MAXTTL must be an integer between 0 and 4294967295
            PREFIX SET a TTL 2 MAXTTL 1    => -ERR TTL must not exceed MAXTTL
            PREFIX SET a GUARD             => -ERR GUARD must be 'yes' or 'no'
            PREFIX SET a DB 4              => -ERR DB index is out of range
            PREFIX SET a TTL 1 TTL 1       => -ERR syntax error: unknown or repeated option 'TTL'; use DB, GUARD, JITTER, TTL, MAXTTL or EVICT
            PREFIX DEL a TTL 1             => -ERR syntax error
            PREFIX LIST                    => []
            "#,
        );
        let long = format!("PREFIX SET {}", "p".repeat(129));
        client.check(&long, "-ERR a prefix must not exceed 128 bytes");
    });
}
