//! A value that one task makes when others ask for it, once for all who ask at the same time.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::sync::{Notify, watch};

/// See the module.
#[derive(Debug)]
pub struct OnDemand<T> {
    latest: watch::Sender<Option<Arc<T>>>,
    wanted: Notify,
}

impl<T> Default for OnDemand<T> {
    fn default() -> Self {
        Self {
            latest: watch::Sender::new(None),
            wanted: Notify::new(),
        }
    }
}

impl<T> OnDemand<T> {
    /// The latest value, if `is_fresh` accepts it. Otherwise asks for a new one, without waiting
    /// for it.
    pub(crate) fn try_get(&self, is_fresh: impl FnOnce(&T) -> bool) -> Option<Arc<T>> {
        let latest = self.latest.borrow().clone();
        let fresh = latest.filter(|value| is_fresh(value));
        if fresh.is_none() {
            self.wanted.notify_one();
        }
        fresh
    }

    /// The latest value if `is_fresh` accepts it, and otherwise the next one.
    pub async fn get(&self, is_fresh: impl FnOnce(&T) -> bool) -> Arc<T> {
        let mut values = self.latest.subscribe();
        if let Some(fresh) = self.try_get(is_fresh) {
            return fresh;
        }
        loop {
            // The channel is open, as `self` has its sender.
            let _ = values.changed().await;
            if let Some(next) = values.borrow_and_update().clone() {
                return next;
            }
        }
    }

    /// For the task that makes the value: waits until a new one is wanted.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }

    /// Gives a new value to all who wait. It also answers the requests that have arrived while it
    /// was made.
    pub fn publish(&self, value: T) {
        self.wanted.notified().now_or_never();
        self.latest.send_replace(Some(Arc::new(value)));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::OnDemand;

    #[test]
    fn one_value_answers_all_who_have_asked() {
        let value = OnDemand::default();
        assert!(value.wanted().now_or_never().is_none());
        let mut first = Box::pin(value.get(|_| true));
        assert!((&mut first).now_or_never().is_none());
        assert!(value.wanted().now_or_never().is_some());
        assert!(
            value.try_get(|_| true).is_none(),
            "it asks while the value is made"
        );
        value.publish(7);
        assert_eq!(first.now_or_never().as_deref(), Some(&7));
        assert_eq!(value.try_get(|_| true).as_deref(), Some(&7));
        assert!(value.wanted().now_or_never().is_none());
        assert!(value.try_get(|_| false).is_none());
        assert!(value.wanted().now_or_never().is_some());
    }
}
