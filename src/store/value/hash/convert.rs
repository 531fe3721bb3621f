//! Conversion of the values of a hash's table, in the order of `HSCAN`. The values stay the same,
//! so no tracker sees it.

use super::{FieldTable, Hash};
use crate::value::compressed::{CompressedElements, Compressible, Converter, NewForm};
use crate::value::hash_table::{BUCKET_MAX, element_hash};
use crate::value::listpack::Element;
use crate::value::small_bytes::SmallBytes;
use larder_base::rng::Rng;

/// Plain bytes of the values that one step converts, unless a single value is longer.
const STEP_BYTES: usize = 16 * 1024;

impl Hash {
    /// Gives the value of a field a form of the same bytes. A packed hash stays plain.
    pub(in crate::value) fn set_form(&mut self, name: &[u8], form: NewForm) {
        if let Self::Table(table) = self {
            table.convert_value(name, |_| Some(form));
        }
    }
}

impl Compressible for FieldTable {
    fn element_count(&self) -> usize {
        self.fields()
    }

    fn stored_bytes(&self) -> usize {
        self.heap_bytes()
    }

    #[inline]
    fn compressed(&self) -> &CompressedElements {
        &self.compressed
    }

    fn random_element(&self, rng: &mut Rng) -> Option<(u64, Element<'_>)> {
        // At time 0 no field has expired.
        let field = self.random(rng, 0)?;
        Some((element_hash(field.name), field.value))
    }

    fn restart_pass(&mut self) {
        self.compressed.set_position(0);
    }

    fn convert_step(&mut self, converter: &mut dyn Converter) -> bool {
        // A scan is cheapest for a whole bucket. If that has too much to convert, the scan is
        // repeated for a part of it.
        let mut count = BUCKET_MAX;
        loop {
            let mut names = Vec::new();
            let mut bytes = 0;
            let next = self.scan(self.compressed.position(), count, 0, |field| {
                if converter.wants(field.value) {
                    names.push(SmallBytes::from(field.name));
                    bytes += field.value.len();
                }
            });
            if bytes > STEP_BYTES && count > 1 {
                count = (count * STEP_BYTES / bytes * 3 / 4).max(1);
                continue;
            }

            for name in names {
                self.convert_value(&name, |value| converter.convert(value));
            }
            self.compressed.set_position(next);
            return next != 0;
        }
    }
}
