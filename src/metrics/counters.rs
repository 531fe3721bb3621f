//! Groups of counters that know their metrics. To add a counter, add a row to its group; INFO, CLUSTER INFO and the
//! page for Prometheus iterate over the groups.

use crate::catalog::Metric;

/// A counter at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CounterSample {
    /// Field in INFO.
    pub name: &'static str,
    pub metric: &'static Metric,
    /// Label values, in the order of the metric's labels.
    pub labels: &'static [&'static str],
    pub count: u64,
}

/// Declares a struct of atomic counters. A row has the counter's name, its metric in
/// [`catalog`](crate::catalog) and its label values.
#[macro_export]
macro_rules! counters {
    ($(#[$attribute:meta])* pub struct $group:ident {
        $( $(#[$doc:meta])* $name:ident = $metric:ident [$($label:literal),*]; )+
    }) => {
        $(#[$attribute])*
        #[derive(Debug, Default)]
        pub struct $group { $( $(#[$doc])* pub $name: std::sync::atomic::AtomicU64, )+ }

        impl $group {
            /// The present value of every counter.
            pub fn samples(&self) -> Vec<$crate::counters::CounterSample> {
                vec![$( $crate::counters::CounterSample {
                    name: stringify!($name),
                    metric: &$crate::catalog::$metric,
                    labels: &[$($label),*],
                    count: self.$name.load(std::sync::atomic::Ordering::Relaxed),
                }, )+]
            }
        }
    };
}
