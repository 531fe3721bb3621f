//! The check of a reply against its schema, on which the other tests of commands rely.

use larder::resp::reply::Proto::{Resp2, Resp3};
use larder::resp::reply_schema::Schema;
use support::reply_schema::allows;

#[test]
fn schemas_differ_by_protocol() {
    const COUNTS: Schema = Schema::Map(&Schema::Bulk, &Schema::Integer);
    let cases: &[(&Schema, &[u8], bool, bool)] = &[
        (&Schema::Ok, b"+OK\r\n", true, true),
        (&Schema::Ok, b"+QUEUED\r\n", false, false),
        (&Schema::Ok, b"-ERR no\r\n", true, true),
        (&Schema::Exactly("PONG"), b"+PONG\r\n", true, true),
        (&COUNTS, b"*2\r\n$1\r\na\r\n:1\r\n", true, false),
        (&COUNTS, b"%1\r\n$1\r\na\r\n:1\r\n", false, true),
        (&COUNTS, b"*1\r\n$1\r\na\r\n", false, false),
        (&Schema::Double, b"$3\r\n1.5\r\n", true, false),
        (&Schema::Double, b",1.5\r\n", false, true),
        (&Schema::Boolean, b":1\r\n", true, false),
        (&Schema::Boolean, b":2\r\n", false, false),
        (&Schema::Verbatim, b"=5\r\ntxt:a\r\n", false, true),
        (&Schema::Set(&Schema::Bulk), b"~0\r\n", false, true),
        (&Schema::BulkOrNull, b"$-1\r\n", true, true),
        (&Schema::Bulk, b"_\r\n", false, false),
        (
            &Schema::Tuple(&[Schema::Bulk, Schema::Array(&Schema::Integer)]),
            b"*2\r\n$0\r\n\r\n*1\r\n:1\r\n",
            true,
            true,
        ),
        (
            &Schema::OneOf(&[Schema::Integer, Schema::Null]),
            b":1\r\n",
            true,
            true,
        ),
        (&Schema::Nothing, b":1\r\n", false, false),
    ];
    for (schema, bytes, resp2, resp3) in cases {
        let name = format!("{schema:?} {}", bytes.escape_ascii());
        assert_eq!(allows(schema, bytes, Resp2), *resp2, "{name} in RESP2");
        assert_eq!(allows(schema, bytes, Resp3), *resp3, "{name} in RESP3");
    }
}
