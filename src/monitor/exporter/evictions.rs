//! The evicted keys by policy.

use larder_config::choices::EvictionPolicy;

/// Evicted keys by policy. The store has one count only, and the policy can change between scrapes.
#[derive(Debug, Default)]
pub(crate) struct EvictionsByPolicy {
    pub by_policy: Vec<(EvictionPolicy, u64)>,
    attributed: u64,
}

impl EvictionsByPolicy {
    /// Attributes the evictions since the last call to `policy`. `total` is the store's count.
    pub(crate) fn attribute(&mut self, total: u64, policy: EvictionPolicy) {
        let new = total.saturating_sub(self.attributed);
        self.attributed = self.attributed.max(total);
        match self
            .by_policy
            .iter_mut()
            .find(|(known, _)| *known == policy)
        {
            Some((_, count)) => *count += new,
            None => self.by_policy.push((policy, new)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::EvictionsByPolicy;
    use larder_config::choices::EvictionPolicy;

    #[test]
    fn evictions_are_attributed_to_the_policy_of_their_time() {
        let mut ledger = EvictionsByPolicy::default();
        ledger.attribute(0, EvictionPolicy::AllkeysLru);
        ledger.attribute(10, EvictionPolicy::AllkeysLru);
        ledger.attribute(15, EvictionPolicy::VolatileTtl);
        ledger.attribute(15, EvictionPolicy::AllkeysLru);
        ledger.attribute(16, EvictionPolicy::AllkeysLru);
        assert_eq!(
            ledger.by_policy,
            [
                (EvictionPolicy::AllkeysLru, 11),
                (EvictionPolicy::VolatileTtl, 5)
            ]
        );
    }
}
