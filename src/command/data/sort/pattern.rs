//! The patterns of BY and GET: the key, and optionally the field, that an element refers to.

use std::borrow::Cow;

use crate::core::database::Data;
use larder_base::num::IntegerText;
use larder_store::db::PlainHash;
use larder_store::value::listpack::Element;

/// Longest decimal form of an integer.
const INTEGER_TEXT_MAX: usize = 20;

/// A borrowed text, or one that the store has in another form.
#[derive(Clone)]
pub(crate) enum TextRef<'a> {
    Bytes(&'a [u8]),
    /// The text of an integer, and its length.
    Number([u8; INTEGER_TEXT_MAX], u8),
    /// A compressed string or element.
    Expanded(Box<[u8]>),
}

impl TextRef<'_> {
    /// Returns the text as bytes.
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Expanded(bytes) => bytes,
            Self::Number(text, len) => text.get(..usize::from(*len)).unwrap_or_default(),
        }
    }
}

impl<'a> From<Element<'a>> for TextRef<'a> {
    fn from(element: Element<'a>) -> Self {
        match element {
            Element::Bytes(bytes) => Self::Bytes(bytes),
            Element::Compressed(_) => Self::Expanded(element.to_vec().into()),
            Element::Int(value) => {
                let mut number = IntegerText::new();
                let text = number.format(value);
                let mut kept = [0; INTEGER_TEXT_MAX];
                kept[..text.len()].copy_from_slice(text);
                Self::Number(kept, text.len() as u8)
            }
        }
    }
}

/// A pattern of BY or GET.
#[derive(Clone, Copy)]
pub(crate) enum SortPattern<'a> {
    /// `#`: the element itself.
    Itself,
    /// Without `*`: no value.
    Nothing,
    /// A key that contains the element, and the field if the key holds a hash.
    Key {
        prefix: &'a [u8],
        suffix: &'a [u8],
        field: Option<&'a [u8]>,
    },
}

impl<'a> SortPattern<'a> {
    /// Parses a pattern. Every text is valid.
    pub(crate) fn parse(text: &'a [u8]) -> Self {
        if text == b"#" {
            return Self::Itself;
        }
        let Some(star) = text.iter().position(|&byte| byte == b'*') else {
            return Self::Nothing;
        };
        let prefix = &text[..star];
        let rest = &text[star + 1..];
        // An arrow without a field belongs to the key.
        match rest
            .windows(2)
            .position(|pair| pair == b"->")
            .filter(|arrow| arrow + 2 < rest.len())
        {
            Some(arrow) => Self::Key {
                prefix,
                suffix: &rest[..arrow],
                field: rest.get(arrow + 2..),
            },
            None => Self::Key {
                prefix,
                suffix: rest,
                field: None,
            },
        }
    }
}

/// Looks up the keys of patterns, and counts hits and misses.
#[derive(Default)]
pub(crate) struct Lookups {
    name: Vec<u8>,
}

impl Lookups {
    /// Returns the text that a pattern refers to for an element.
    pub(crate) fn find<'d>(
        &mut self,
        data: &'d Data<'_>,
        pattern: SortPattern<'_>,
        element: &TextRef<'d>,
    ) -> Option<TextRef<'d>> {
        let (prefix, suffix, field) = match pattern {
            SortPattern::Itself => return Some(element.clone()),
            SortPattern::Nothing => return None,
            SortPattern::Key {
                prefix,
                suffix,
                field,
            } => (prefix, suffix, field),
        };
        self.name.clear();
        for part in [prefix, element.bytes(), suffix] {
            self.name.extend_from_slice(part);
        }
        let key = data.key(&self.name);
        let db = data.existing_db(&key);
        let found = db.and_then(|db| db.peek_live(&key, data.now_ms()));
        data.count_read(&key, found, false);
        let Some(field) = field else {
            return Some(match db?.plain_string(found?)? {
                Cow::Borrowed(bytes) => TextRef::Bytes(bytes),
                Cow::Owned(bytes) => TextRef::Expanded(bytes.into()),
            });
        };
        match db?.hash(found?)? {
            PlainHash::Stored(hash) => hash.get(field, data.now_ms()).map(TextRef::from),
            expanded => Some(TextRef::Expanded(
                expanded.fields().get(field, data.now_ms())?.to_vec().into(),
            )),
        }
    }
}
