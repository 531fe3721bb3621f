//! Fixed bounds of requests and replies. Those that other crates need, too, are in
//! [`larder_base::limits`].

use larder_base::limits::ARGS_MAX;

/// Most arguments before authentication, as in Redis.
pub(crate) const ARGS_MAX_UNAUTHENTICATED: usize = 10;
/// Longest bulk string before authentication, as in Redis.
pub(crate) const BULK_MAX_UNAUTHENTICATED: usize = 16_384;
/// Argument positions (8 bytes each) that a connection's buffer keeps between requests.
pub(crate) const ARGS_RETAINED_MAX: usize = 1024;
/// Bytes of inline words that a connection's buffer keeps between requests.
pub(crate) const INLINE_WORDS_RETAINED_BYTES: usize = 1024;
/// Output buffer that a connection keeps once its replies are sent.
pub(crate) const REPLY_RETAINED_BYTES: usize = 64 * 1024;
/// Replies of unknown length get their header as a segment of its own from this length on. Shorter
/// ones are moved up to make room for it.
pub(crate) const REPLY_MOVE_MAX_BYTES: usize = 16 * 1024;

const _: () =
    assert!(ARGS_MAX_UNAUTHENTICATED <= ARGS_RETAINED_MAX && ARGS_RETAINED_MAX <= ARGS_MAX);
