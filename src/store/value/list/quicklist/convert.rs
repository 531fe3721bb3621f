//! Conversion of the elements of a list, one chunk at a time. The elements stay the same, so no
//! tracker sees it.

use std::ops::Range;

use super::QuickList;
use super::chunk::{NewChunk, new_forms};
use crate::value::compressed::{CompressedElements, Compressible, Converter};
use crate::value::listpack::{Element, Pack, PackBuf};
use larder_base::rng::Rng;

impl QuickList {
    /// The list that stands for a single listpack, with converted elements. `None` if the converter
    /// changes none.
    pub(in crate::value::list) fn converted(
        pack: Pack<'_>,
        converter: &mut dyn Converter,
    ) -> Option<Self> {
        let forms = new_forms(pack.iter(), converter);
        if forms.is_empty() {
            return None;
        }

        let mut list = Self {
            is_listpack: true,
            ..Self::default()
        };
        list.chunks.reserve_exact(1);
        list.push_chunk(NewChunk {
            plain: PackBuf::from_pack(pack),
            forms,
        });
        Some(list)
    }

    /// Keeps the position of the pass on its chunk when one is inserted.
    #[inline]
    pub(super) fn follow_insertion(&mut self, number: usize) {
        let position = self.compressed.position();
        if (number as u64) < position {
            self.compressed.set_position(position + 1);
        }
    }

    /// The same for a removal. If the chunk at the position goes, its elements may have joined the
    /// one before, so the pass steps back.
    #[inline]
    pub(super) fn follow_removal(&mut self, numbers: Range<usize>) {
        let position = self.compressed.position() as usize;
        if position > 0 && numbers.start <= position {
            let before = (position + 1).max(numbers.end) - numbers.len();
            self.compressed
                .set_position(before.saturating_sub(1) as u64);
        }
    }
}

impl Compressible for QuickList {
    fn element_count(&self) -> usize {
        self.len
    }

    fn stored_bytes(&self) -> usize {
        self.heap_bytes()
    }

    #[inline]
    fn compressed(&self) -> &CompressedElements {
        &self.compressed
    }

    /// A chunk is drawn first, because the walk to an index grows with the length of the list.
    fn random_element(&self, rng: &mut Rng) -> Option<(u64, Element<'_>)> {
        let number = rng.below(self.chunks.len() as u64);
        let chunk = self.chunks.get(number as usize)?;
        let index = rng.below(u64::from(chunk.count));
        let pack = chunk.pack.as_pack();
        let stored = pack.get(pack.seek(index as i64)?);
        Some((
            number << u32::BITS | index,
            chunk.element(stored, &self.compressed),
        ))
    }

    fn restart_pass(&mut self) {
        self.compressed.set_position(0);
    }

    fn convert_step(&mut self, converter: &mut dyn Converter) -> bool {
        let number = self.compressed.position() as usize;
        let Some(chunk) = self.chunks.get_mut(number) else {
            return false;
        };
        self.pack_bytes -= chunk.pack.capacity_bytes();
        chunk.convert(converter, &mut self.compressed);
        self.pack_bytes += chunk.pack.capacity_bytes();

        // The position stays at the end, so the pass goes on with the chunks that arrive later.
        self.compressed.set_position(number as u64 + 1);
        number + 1 < self.chunks.len()
    }
}
