//! The limits of compact encodings, which commands, loads and replicas share.

use larder_config::Config;
use larder_store::value::Thresholds;

/// The limits of compact encodings in a configuration.
pub fn thresholds(config: &Config) -> Thresholds {
    let length = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    Thresholds {
        hash_max_listpack_entries: length(config.hash_max_listpack_entries),
        hash_max_listpack_value: length(config.hash_max_listpack_value),
        list_max_listpack_size: config.list_max_listpack_size,
        set_max_intset_entries: length(config.set_max_intset_entries),
        set_max_listpack_entries: length(config.set_max_listpack_entries),
        set_max_listpack_value: length(config.set_max_listpack_value),
        zset_max_listpack_entries: length(config.zset_max_listpack_entries),
        zset_max_listpack_value: length(config.zset_max_listpack_value),
        stream_node_max_bytes: length(config.stream_node_max_bytes),
        stream_node_max_entries: length(config.stream_node_max_entries),
        hll_sparse_max_bytes: length(config.hll_sparse_max_bytes),
    }
}
