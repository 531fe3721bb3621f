//! The buffer of a long request, which the request's value keeps instead of a copy.

use bytes::Bytes;

/// A connection's input while its requests run. Clones share it.
#[derive(Clone, Debug)]
pub struct LongInput {
    bytes: Bytes,
    capacity: usize,
}

impl LongInput {
    pub fn new(input: Vec<u8>) -> Self {
        Self {
            capacity: input.capacity(),
            bytes: input.into(),
        }
    }

    /// Bytes that are allocated for the buffer.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// An argument that keeps the whole buffer allocated; `None` if it lies elsewhere.
    pub fn share(&self, argument: &[u8]) -> Option<Bytes> {
        let is_inside = self.bytes.as_ptr_range().contains(&argument.as_ptr());
        is_inside.then(|| self.bytes.slice_ref(argument))
    }

    /// As [`Self::share`], for a request that takes nearly all of the buffer.
    pub fn share_if_filled_by(&self, request: &[u8]) -> Option<Bytes> {
        /// The part of the request's length that the buffer may have in addition.
        const SPARE_DIVISOR: usize = 64;
        let fills = self.capacity <= request.len() + request.len() / SPARE_DIVISOR;
        self.share(request).filter(|_| fills)
    }

    /// Returns the buffer and the position of its first unused byte. If a value has kept the
    /// buffer, the result is a copy of the unused bytes.
    pub fn into_rest(self, used_bytes: usize) -> (Vec<u8>, usize) {
        match self.bytes.try_into_mut() {
            Ok(input) => (input.into(), used_bytes),
            Err(kept) => (kept[used_bytes..].to_vec(), 0),
        }
    }
}

impl AsRef<[u8]> for LongInput {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
