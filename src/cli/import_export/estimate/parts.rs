//! A sample of the parts of a large collection in a file.

use larder_rdb::expansion;
use larder_rdb::part::Part;
use larder_store::value::Value;
use larder_store::value::rdb::append_part;

/// Approximate plain bytes of the sample.
const SAMPLE_BYTES: u64 = 16 << 20;

/// Parts at equal distances, so that a collection whose elements differ is measured fairly.
#[derive(Default)]
pub(super) struct PartSample {
    value: Option<Value>,
    elements: u64,
    /// One of this many parts is taken.
    stride: u64,
}

impl PartSample {
    /// Offers the next part, as the body of a DUMP payload. After the last one, returns the sample,
    /// and the number of elements for which each of its own stands.
    pub(super) fn add(&mut self, part: Part, body: &[u8]) -> Option<(Value, f64)> {
        if part.number.index == 0 {
            let part_bytes = (body.len() + expansion::of_value(body)) as u64;
            let parts = part.all_elements / part.elements;
            *self = Self {
                stride: parts.saturating_mul(part_bytes) / SAMPLE_BYTES + 1,
                ..Self::default()
            };
        }

        // The last part of a stream has its consumer groups.
        if part.number.index.is_multiple_of(self.stride) || part.number.is_last {
            self.value = append_part(self.value.take(), body, None, 0);
            self.elements += part.elements;
        }

        let value = self.value.take_if(|_| part.number.is_last)?;
        Some((value, part.all_elements as f64 / self.elements as f64))
    }
}
