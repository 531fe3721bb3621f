//! Fuzz target: payloads of RESTORE, values sent between nodes, and strings with the header of a
//! HyperLogLog.
//!
//! No input may cause a panic. An accepted value can be written in both formats and read again with
//! the same type. In our own format its size stays the same.

use larder::rdb::value_dump;
use larder::store::value::rdb::{self, Dialect};
use larder::store::value::{Thresholds, Value, hll};

fn written(value: &Value, dialect: Dialect) -> Vec<u8> {
    let mut bytes = Vec::new();
    rdb::encode(value.as_ref(), dialect, &mut bytes);
    bytes
}

pub fn run(input: &[u8]) {
    let thresholds = Thresholds::default();
    let _ = value_dump::read(input, &thresholds);
    if let Ok(value) = rdb::decode(input, &thresholds) {
        let bytes = written(&value, Dialect::Internal);
        let back = rdb::decode(&bytes, &thresholds).expect("the output can be read");
        assert_eq!(back.value_type(), value.value_type());
        assert_eq!(written(&back, Dialect::Internal).len(), bytes.len());
        let payload = value_dump::write(value.as_ref());
        let (back, _) = value_dump::read(&payload, &thresholds).expect("a payload of our own");
        assert_eq!(back.value_type(), value.value_type());
        if let Value::Str(bytes) = &value {
            use_as_hyperloglog(bytes.to_vec());
        }
    }
}

fn use_as_hyperloglog(mut bytes: Vec<u8>) {
    let sparse_max = Thresholds::default().hll_sparse_max_bytes;
    if hll::encoding(&bytes).is_none() {
        return;
    }
    let is_sound = hll::count(&bytes).is_ok();
    assert_eq!(hll::registers(&bytes).is_ok(), is_sound);
    for (index, value) in [(0, 1), (8191, 32), (16383, 51), (8190, 2)] {
        if hll::raise(&mut bytes, index, value, sparse_max).is_err() {
            return;
        }
    }
    assert_eq!(
        hll::to_dense(&mut bytes).is_ok(),
        hll::count(&bytes).is_ok()
    );
}
