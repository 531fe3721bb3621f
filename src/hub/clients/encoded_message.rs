//! A message for many clients, encoded at most once per protocol. All recipients share the frames.
//!
//! It is an array of bulk strings in RESP2 and a push message in RESP3, with an optional number as
//! its last element. Messages that differ only at their start may share a long last element.

use std::cell::OnceCell;

use bytes::Bytes;

use crate::clients::outbox::Frame;
use larder_base::num::IntegerText;

/// Maximum length of an element's header: type, 20 digits and line end.
const HEADER_MAX_BYTES: usize = 23;

/// A message that is encoded on demand. It stays on one thread; its frames can be sent to all.
#[derive(Default)]
pub struct EncodedMessage<'a> {
    elements: &'a [&'a [u8]],
    number: Option<i64>,
    /// The last element, if it is encoded apart.
    tail: Option<Bytes>,
    resp2: OnceCell<Bytes>,
    resp3: OnceCell<Bytes>,
}

impl<'a> EncodedMessage<'a> {
    /// A message with these elements, not encoded yet.
    pub fn new(elements: &'a [&'a [u8]]) -> Self {
        Self {
            elements,
            ..Self::default()
        }
    }

    /// Adds a number as the last element.
    pub(crate) fn with_number(self, number: i64) -> Self {
        Self {
            number: Some(number),
            ..self
        }
    }

    /// Adds the result of [`encode_bulk`] as the last element, without a copy.
    pub(crate) fn with_tail(self, tail: Bytes) -> Self {
        Self {
            tail: Some(tail),
            ..self
        }
    }

    /// The frame for protocol 2 or 3.
    pub(crate) fn frame(&self, protocol: u8) -> Frame {
        let (cell, kind) = if protocol == 3 {
            (&self.resp3, b'>')
        } else {
            (&self.resp2, b'*')
        };
        Frame {
            head: cell.get_or_init(|| self.encode(kind)).clone(),
            tail: self.tail.clone(),
        }
    }

    fn encode(&self, kind: u8) -> Bytes {
        let length: usize = self
            .elements
            .iter()
            .map(|element| element.len() + HEADER_MAX_BYTES + 2)
            .sum();
        let mut out = Vec::with_capacity(length + 2 * HEADER_MAX_BYTES);
        let has_last = self.number.is_some() || self.tail.is_some();
        write_header(
            &mut out,
            kind,
            self.elements.len() as i64 + i64::from(has_last),
        );
        for element in self.elements {
            write_bulk(&mut out, element);
        }
        if let Some(number) = self.number {
            write_header(&mut out, b':', number);
        }
        Bytes::from(out)
    }
}

/// One element for several messages. It is the same in both protocols.
pub(crate) fn encode_bulk(element: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(element.len() + HEADER_MAX_BYTES + 2);
    write_bulk(&mut out, element);
    Bytes::from(out)
}

/// Appends a bulk string.
pub(crate) fn write_bulk(out: &mut Vec<u8>, element: &[u8]) {
    write_header(out, b'$', element.len() as i64);
    out.extend_from_slice(element);
    out.extend_from_slice(b"\r\n");
}

/// Appends a line with the type of an element, and its length or value.
pub(crate) fn write_header(out: &mut Vec<u8>, kind: u8, number: i64) {
    out.push(kind);
    out.extend_from_slice(IntegerText::new().format(number));
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::EncodedMessage;

    #[test]
    fn a_message_has_one_frame_for_each_protocol() {
        let message = EncodedMessage::new(&[b"message", b"news", b""]);
        let resp2 = message.frame(2).head;
        assert_eq!(&*resp2, b"*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$0\r\n\r\n");
        assert_eq!(message.frame(3).head[..], [b">", &resp2[1..]].concat());
        assert!(message.frame(2).head.as_ptr() == resp2.as_ptr(), "shared");
        let counted = EncodedMessage::new(&[b"x"]).with_number(-7);
        assert_eq!(&*counted.frame(3).head, b">2\r\n$1\r\nx\r\n:-7\r\n");
    }
}
