//! The dictionaries as collections and their readers see them.

use std::any::Any;
use std::sync::Arc;

use crate::compression::codec::{Dictionary, STRING_BYTES_MAX};
use crate::compression::values::Dictionaries;
use crate::value::Value;
use crate::value::compressed::{DictionarySource, ElementDictionary};
use crate::value::rdb::Dialect;

impl ElementDictionary for Dictionary {
    fn number(&self) -> u8 {
        self.number
    }

    fn expand(&self, content: &[u8], plain_bytes: usize, out: &mut Vec<u8>) -> bool {
        plain_bytes <= STRING_BYTES_MAX && Self::expand(self, content, plain_bytes, out)
    }
}

/// The records of one link have one dictionary, whose number is that of their sender.
impl DictionarySource for Arc<Dictionary> {
    fn find(&self, _: u8) -> Option<Arc<dyn ElementDictionary>> {
        Some(Self::clone(self))
    }
}

impl DictionarySource for Dictionaries {
    fn find(&self, number: u8) -> Option<Arc<dyn ElementDictionary>> {
        self.get(number)?.find(number)
    }
}

impl Dictionaries {
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    /// The dialect of a file that has these dictionaries.
    pub(crate) fn dialect(&self) -> Dialect {
        let numbers = self.0.iter().flatten().map(|dictionary| dictionary.number);
        Dialect::Stored(numbers.fold(0, |bits, number| bits | 1 << number))
    }
}

impl Dictionary {
    /// The one that most elements of a collection have.
    pub(crate) fn of_elements(value: &Value) -> Option<Arc<Self>> {
        let collection = value.as_ref().compressible()?;
        let main = Arc::clone(collection.compressed().main_dictionary()?);
        (main as Arc<dyn Any + Send + Sync>).downcast().ok()
    }

    /// The dialect for a reader that has this dictionary, or none.
    pub(crate) fn dialect(dictionary: Option<&Self>) -> Dialect {
        dictionary.map_or(Dialect::Internal, |known| {
            Dialect::Stored(1 << known.number)
        })
    }
}
