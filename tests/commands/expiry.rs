//! Expiration of keys: EXPIRE, TTL, PERSIST and related commands. Expected replies are those of
//! Redis 7.4.
//!
//! Most expiration times are far ahead or in the past. The tests that need a key to expire poll
//! until it has.

use support::server::{both_protocols, wait_until};

#[track_caller]
fn check(script: &str) {
    both_protocols(&[], |_, client| client.check_all(script));
}

#[test]
fn absolute_times_are_exact_to_the_millisecond() {
    check(
        r#"
        SET k v                     => OK
        TTL k                       => -1
        PTTL k                      => -1
        EXPIRETIME k                => -1
        PEXPIRETIME k               => -1
        EXPIREAT k 4000000000       => 1
        EXPIRETIME k                => 4000000000
        PEXPIRETIME k               => 4000000000000
        PEXPIREAT k 4000000000123   => 1
        PEXPIRETIME k               => 4000000000123
        EXPIRETIME k                => 4000000000
        PERSIST k                   => 1
        PERSIST k                   => 0
        TTL k                       => -1
        TTL none                    => -2
        PTTL none                   => -2
        EXPIRETIME none             => -2
        PEXPIRETIME none            => -2
        EXPIREAT none 4000000000    => 0
        PERSIST none                => 0
        "#,
    );
}

#[test]
fn relative_times_count_from_now() {
    both_protocols(&[], |_, client| {
        client.check("SET k v", "OK");
        client.check("EXPIRE k 1000", "1");
        client.check("TTL k", "1000");
        client.check("PEXPIRE k 500000", "1");
        client.check("PTTL k", "500000");
        client.advance_clock(1_500);
        client.check("PTTL k", "498500");
        client.check("GET k", "\"v\"");
    });
}

#[test]
fn options_compare_with_the_current_expiration() {
    check(
        r#"
        SET k v                       => OK
        EXPIREAT k 4000000000 XX      => 0
        EXPIREAT k 4000000000 GT      => 0
        EXPIREAT k 4000000000 NX      => 1
        EXPIREAT k 4000000001 NX      => 0
        EXPIREAT k 3999999999 GT      => 0
        EXPIREAT k 4000000000 GT      => 0
        EXPIREAT k 4000000001 GT      => 1
        EXPIREAT k 4000000002 LT      => 0
        EXPIREAT k 4000000000 LT XX   => 1
        EXPIRETIME k                  => 4000000000
        PERSIST k                     => 1
        PEXPIREAT k 4000000000000 lt  => 1
        PEXPIRETIME k                 => 4000000000000
        EXPIRE k 100 NX XX            => -ERR NX and XX, GT or LT options at the same time are not compatible
        EXPIRE k 100 NX GT            => -ERR NX and XX, GT or LT options at the same time are not compatible
        PEXPIRE k 100 GT LT           => -ERR GT and LT options at the same time are not compatible
        EXPIRE k 100 JUNK             => -ERR Unsupported option JUNK
        EXPIREAT k 100 NX JUNK        => -ERR Unsupported option JUNK
        PEXPIRETIME k                 => 4000000000000
        "#,
    );
}

#[test]
fn an_expiration_in_the_past_deletes_the_key() {
    for line in [
        "EXPIRE k 0",
        "EXPIRE k -1",
        "PEXPIRE k -100",
        "EXPIREAT k 1",
        "PEXPIREAT k 1000",
    ] {
        both_protocols(&[], |_, client| {
            client.check("SET k v", "OK");
            client.check(line, "1");
            client.check("EXISTS k", "0");
            client.check("DBSIZE", "0");
        });
    }
}

#[test]
fn invalid_times_change_nothing() {
    check(
        r#"
        SET k v EXAT 4000000000           => OK
        EXPIRE k x                        => -ERR value is not an integer or out of range
        EXPIRE k 1.5                      => -ERR value is not an integer or out of range
        EXPIRE k 9223372036854775807      => -ERR invalid expire time in 'expire' command
        EXPIRE k -9223372036854775808     => -ERR invalid expire time in 'expire' command
        EXPIRE k 9223372036854776         => -ERR invalid expire time in 'expire' command
        PEXPIRE k 9223372036854775807     => -ERR invalid expire time in 'pexpire' command
        EXPIREAT k 9223372036854775807    => -ERR invalid expire time in 'expireat' command
        PEXPIREAT k 9223372036854775808   => -ERR value is not an integer or out of range
        EXPIRE k                          => -ERR wrong number of arguments for 'expire' command
        PEXPIRE k                         => -ERR wrong number of arguments for 'pexpire' command
        EXPIREAT k                        => -ERR wrong number of arguments for 'expireat' command
        PEXPIREAT k                       => -ERR wrong number of arguments for 'pexpireat' command
        TTL                               => -ERR wrong number of arguments for 'ttl' command
        PERSIST                           => -ERR wrong number of arguments for 'persist' command
        EXPIRETIME k                      => 4000000000
        GET k                             => "v"
        "#,
    );
}

#[test]
fn expired_keys_are_not_returned() {
    both_protocols(&[], |_, client| {
        client.check("SET k v PX 1", "OK");
        client.advance_clock(2);
        client.check_all(
            "
            GET k       => nil
            TYPE k      => none
            TTL k       => -2
            PERSIST k   => 0
            SET k w XX  => nil
            DEL k       => 0
            APPEND k x  => 1
            TTL k       => -1
            ",
        );
    });
}

#[test]
fn expired_keys_are_removed_in_the_background() {
    both_protocols(&[], |_, client| {
        for index in 0..500 {
            client.check(&format!("SET key:{index} v PX 1"), "OK");
        }
        client.advance_clock(2);
        wait_until("all keys are removed", || {
            client.line("DBSIZE").integer() == 0
        });
    });
}

#[test]
fn debug_object_shows_the_same_time_of_access_while_a_key_is_idle() {
    both_protocols(&[], |_, client| {
        // Keys that are written at different parts of a second round in different ways.
        for _ in 0..4 {
            client.advance_clock(250);
            client.check("SET k v", "OK");

            let mut times = Vec::new();
            for _ in 0..10 {
                let reply = client.line("DEBUG OBJECT k").text();
                let field = reply.split(' ').find(|field| field.starts_with("lru:"));
                times.push(field.expect("the reply has the field").to_owned());
                client.advance_clock(100);
            }
            assert!(times.iter().all(|time| *time == times[0]), "{times:?}");
        }
    });
}

#[test]
fn a_new_expiration_resets_the_idle_time_unless_the_client_touches_no_keys() {
    both_protocols(&[], |_, client| {
        // With a TTL, some of these strings no longer fit into their entry.
        for length in (16_360..16_390).chain([1]) {
            client.check(&format!("SET k {}", "v".repeat(length)), "OK");
            client.check_all(
                "
                DEBUG ADVANCE-CLOCK 5000 => OK
                CLIENT NO-TOUCH on       => OK
                EXPIRE k 100             => 1
                OBJECT IDLETIME k        => 5
                CLIENT NO-TOUCH off      => OK
                EXPIRE k 200 NX          => 0
                OBJECT IDLETIME k        => 0
                DEBUG ADVANCE-CLOCK 5000 => OK
                PERSIST k                => 1
                OBJECT IDLETIME k        => 0
                ",
            );
            client.check("STRLEN k", &length.to_string());
        }
    });
}
