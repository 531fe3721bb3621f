//! The version of Redis that the server reports: the value of `redis-version`.

use crate::error::InvalidValue;
use crate::param::ValueKind;
use crate::types::Value;
use larder_base::version::RedisVersion;

impl Value for RedisVersion {
    fn with_text(&self, kind: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let numbers: Vec<Option<u8>> = text.split('.').map(|number| number.parse().ok()).collect();
        let [Some(major), Some(minor), Some(patch)] = numbers[..] else {
            return Err(InvalidValue::expected(&Self::expects(kind)));
        };
        Ok(Self {
            major,
            minor,
            patch,
        })
    }

    fn print(&self, _: &ValueKind) -> String {
        self.to_string()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("three numbers up to 255, such as `8.0.2`")
    }
}
