//! Fuzz target: the end of replies, as the gateway finds it in the output of other nodes.
//!
//! No input may cause a panic. No reply is empty or longer than the input, and its length does not
//! depend on how the input is split. redis-protocol must find the same end.

use larder::resp::reply_framing::{MalformedReply, ReplyFramer, parse_array_header};
use redis_protocol::resp2::decode;

/// The lengths of the replies in `stream`, read `piece` bytes at a time, and the error at the end.
fn lengths(stream: &[u8], piece: usize) -> (Vec<usize>, Result<(), MalformedReply>) {
    let mut measure = ReplyFramer::default();
    let mut found = Vec::new();
    let mut begin = 0;
    let mut end = 0;
    loop {
        match measure.find_end(&stream[begin..end]) {
            Ok(Some(length)) => {
                assert!(length > 0 && begin + length <= end);
                found.push(length);
                begin += length;
            }
            Ok(None) if end < stream.len() => end = (end + piece).min(stream.len()),
            outcome => return (found, outcome.map(|_| ())),
        }
    }
}

pub fn run(input: &[u8]) {
    let Some((&piece, stream)) = input.split_first() else {
        return;
    };
    let whole = lengths(stream, stream.len().max(1));
    assert_eq!(lengths(stream, usize::from(piece).max(1)), whole);
    // redis-protocol allocates the announced size, so that it only gets complete replies.
    if let Some(first) = whole.0.first().map(|length| &stream[..*length])
        && let Ok(Some((_, length))) = decode::decode(first)
    {
        assert_eq!(length, first.len());
    }
    if let Some((_, head)) = parse_array_header(stream) {
        assert!(head <= stream.len());
    }
}
