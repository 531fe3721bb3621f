//! A stable sort for callers that are not in a hurry.
//!
//! The standard sort is compiled anew for each type and each closure, and each copy has about 10 KB
//! of machine code. That made up a twentieth of the program, and of the time of its build. Here all
//! callers share one copy, at the price of an allocation, and of a call for each comparison.

use std::cmp::Ordering;

/// The methods of a slice with the same results as `sort` and `sort_by_key`.
pub trait ColdSort<T> {
    /// Sorts in ascending order.
    fn cold_sort(&mut self)
    where
        T: Ord;

    /// Sorts by a key, which is computed once for each item.
    fn cold_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> ColdSort<T> for [T] {
    fn cold_sort(&mut self)
    where
        T: Ord,
    {
        let swaps = swaps(self.len(), &|a, b| self[a].cmp(&self[b]));
        apply(self, &swaps);
    }

    fn cold_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        let keys: Vec<K> = self.iter().map(key).collect();
        apply(self, &swaps(keys.len(), &|a, b| keys[a].cmp(&keys[b])));
    }
}

/// For each position from the first on, the one with which it must be swapped.
#[inline(never)]
fn swaps(length: usize, order: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..length).collect();
    sources.sort_by(|a, b| order(*a, *b));

    // An item before `at` has been swapped away, perhaps several times.
    for at in 0..length {
        while sources[at] < at {
            sources[at] = sources[sources[at]];
        }
    }
    sources
}

fn apply<T>(items: &mut [T], swaps: &[usize]) {
    for (at, other) in swaps.iter().enumerate() {
        items.swap(at, *other);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::ColdSort;

    proptest! {
        #[test]
        fn it_agrees_with_the_standard_sort(mut items: Vec<(u8, u8)>) {
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0 % 8);
            items.cold_sort_by_key(|item| item.0 % 8);
            prop_assert_eq!(&items, &expected);

            expected.sort();
            items.cold_sort();
            prop_assert_eq!(items, expected);
        }
    }
}
