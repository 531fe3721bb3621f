//! INCR and its relatives, with every option and error. Expected replies are those of Redis.

use crate::commands::strings::check;
use support::frame::Frame;
use support::server::both_protocols;

#[test]
fn incr_and_decr() {
    check(
        r#"
        INCR k                      => 1
        INCR k                      => 2
        DECR k                      => 1
        DECR k                      => 0
        DECR k                      => -1
        GET k                       => "-1"
        INCRBY k 101                => 100
        DECRBY k 1                  => 99
        INCRBY k -99                => 0
        DECRBY k -9                 => 9
        INCR k                      => 10
        GET k                       => "10"
        DECR none                   => -1
        SET k 9 EXAT 9000000000     => OK
        INCR k                      => 10
        INCR k                      => 11
        EXPIRETIME k                => 9000000000

        SET k 9223372036854775806   => OK
        INCR k                      => 9223372036854775807
        INCR k                      => -ERR increment or decrement would overflow
        INCRBY k 1                  => -ERR increment or decrement would overflow
        GET k                       => "9223372036854775807"
        SET k -9223372036854775808  => OK
        DECR k                      => -ERR increment or decrement would overflow
        DECRBY k 1                  => -ERR increment or decrement would overflow
        DECRBY k -9223372036854775808 => -ERR decrement would overflow
        INCRBY k 9223372036854775808 => -ERR value is not an integer or out of range
        INCRBY k x                  => -ERR value is not an integer or out of range
        DECRBY k 1.5                => -ERR value is not an integer or out of range
        INCR                        => -ERR wrong number of arguments for 'incr' command
        DECR k 1                    => -ERR wrong number of arguments for 'decr' command
        INCRBY k                    => -ERR wrong number of arguments for 'incrby' command
        DECRBY k                    => -ERR wrong number of arguments for 'decrby' command
        GET k                       => "-9223372036854775808"
        "#,
    );
    both_protocols(&[], |_, client| {
        for text in [
            "",
            "x",
            " 1",
            "1 ",
            "01",
            "+1",
            "-0",
            "1.0",
            "9223372036854775808",
        ] {
            client.cmd(&["SET", "k", text]);
            client.check("INCR k", "-ERR value is not an integer or out of range");
            assert_eq!(client.line("GET k"), Frame::Bulk(text.as_bytes().to_vec()));
        }
    });
}

#[test]
fn incrbyfloat() {
    check(
        r#"
        INCRBYFLOAT k 10.50         => "10.5"
        INCRBYFLOAT k 0.1           => "10.6"
        INCRBYFLOAT k -10.6         => "0"
        SET k 5.0e3                 => OK
        INCRBYFLOAT k 2.0e2         => "5200"
        INCRBYFLOAT k -0.25         => "5199.75"
        GET k                       => "5199.75"
        SET k 3 EXAT 9000000000     => OK
        INCRBYFLOAT k 1.1           => "4.1"
        EXPIRETIME k                => 9000000000
        INCRBYFLOAT k x             => -ERR value is not a valid float
        INCRBYFLOAT k nan           => -ERR value is not a valid float
        INCRBYFLOAT k " 1"          => -ERR value is not a valid float
        INCRBYFLOAT k inf           => -ERR increment would produce NaN or Infinity
        INCRBYFLOAT k -inf          => -ERR increment would produce NaN or Infinity
        INCRBYFLOAT k               => -ERR wrong number of arguments for 'incrbyfloat' command
        GET k                       => "4.1"
        SET k "not a number"        => OK
        INCRBYFLOAT k 1             => -ERR value is not a valid float
        SET k ""                    => OK
        INCRBYFLOAT k 1             => -ERR value is not a valid float
        "#,
    );
}

#[test]
fn increx_keeps_a_counter_within_bounds() {
    check(
        r#"
        INCREX n UBOUND 2 EXAT 9000000000 ENX => [1, 1]
        INCREX n UBOUND 2 EXAT 8000000000 ENX => [2, 1]
        INCREX n UBOUND 2 PERSIST             => [2, 0]
        EXPIRETIME n                          => 9000000000
        INCREX n BYINT -9 LBOUND 0 SATURATE   => [0, -2]
        INCREX n EXAT 1                       => [1, 1]
        EXISTS n                              => 0
        "#,
    );
}
