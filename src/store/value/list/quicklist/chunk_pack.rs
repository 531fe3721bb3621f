//! The listpack of a chunk, which a snapshot can share until the chunk changes.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use crate::value::listpack::PackBuf;
use crate::value::relocator::Relocator;

/// Most packs are never shared, and an edit of theirs needs no atomic operation.
#[derive(Clone, Debug)]
pub(super) enum ChunkPack {
    Own(PackBuf),
    Shared(Arc<PackBuf>),
}

impl ChunkPack {
    /// Lets its clones share its bytes.
    pub(super) fn share(&mut self) {
        if let Self::Own(pack) = self {
            *self = Self::Shared(Arc::new(std::mem::take(pack)));
        }
    }

    /// Frees the memory that the sharing takes, if no clone is left.
    pub(super) fn reclaim(&mut self) {
        if matches!(self, Self::Shared(pack) if Arc::strong_count(pack) == 1) {
            self.stop_sharing();
        }
    }

    /// Moves the bytes to new memory, unless a clone needs the old.
    pub(super) fn relocate(&mut self, relocator: &mut Relocator<'_>) {
        self.reclaim();
        if let Self::Own(pack) = self {
            pack.relocate(relocator);
        }
    }

    pub(super) fn into_own(self) -> PackBuf {
        match self {
            Self::Own(pack) => pack,
            Self::Shared(pack) => Arc::unwrap_or_clone(pack),
        }
    }

    #[cold]
    fn stop_sharing(&mut self) {
        let shared = std::mem::replace(self, Self::Own(PackBuf::new()));
        *self = Self::Own(shared.into_own());
    }
}

impl Deref for ChunkPack {
    type Target = PackBuf;

    #[inline]
    fn deref(&self) -> &PackBuf {
        match self {
            Self::Own(pack) => pack,
            Self::Shared(pack) => pack,
        }
    }
}

impl DerefMut for ChunkPack {
    #[inline]
    fn deref_mut(&mut self) -> &mut PackBuf {
        if matches!(self, Self::Shared(_)) {
            self.stop_sharing();
        }
        match self {
            Self::Own(pack) => pack,
            Self::Shared(_) => unreachable!("the sharing has just ended"),
        }
    }
}
