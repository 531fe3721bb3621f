//! Ranges of a sorted set by score (ZRANGEBYSCORE) and by member (ZRANGEBYLEX).

/// Lower or upper bound of a range of scores.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreBound {
    pub score: f64,
    pub is_exclusive: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreRange {
    pub min: ScoreBound,
    pub max: ScoreBound,
}

impl ScoreRange {
    /// Whether `score` is below the range.
    #[inline]
    pub(super) fn starts_above(&self, score: f64) -> bool {
        if self.min.is_exclusive {
            score <= self.min.score
        } else {
            score < self.min.score
        }
    }

    /// Whether `score` is not above the range.
    #[inline]
    pub(super) fn reaches_to(&self, score: f64) -> bool {
        if self.max.is_exclusive {
            score < self.max.score
        } else {
            score <= self.max.score
        }
    }
}

/// Lower or upper bound of a range of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LexBound<'a> {
    /// Before all members (`-`).
    Lowest,
    /// After all members (`+`).
    Highest,
    Inclusive(&'a [u8]),
    Exclusive(&'a [u8]),
}

/// A range of members by their bytes. Meaningful only if all scores are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LexRange<'a> {
    pub min: LexBound<'a>,
    pub max: LexBound<'a>,
}

impl LexRange<'_> {
    /// Whether `member` is below the range.
    #[inline]
    pub(super) fn starts_above(&self, member: &[u8]) -> bool {
        match self.min {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Inclusive(bytes) => member < bytes,
            LexBound::Exclusive(bytes) => member <= bytes,
        }
    }

    /// Whether `member` is not above the range.
    #[inline]
    pub(super) fn reaches_to(&self, member: &[u8]) -> bool {
        match self.max {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Inclusive(bytes) => member <= bytes,
            LexBound::Exclusive(bytes) => member < bytes,
        }
    }
}
