//! The version of Redis that the server reports: the value of `redis-version`.

use crate::error::InvalidValue;
use crate::param::ValueKind;
use crate::types::Value;
use larder_base::version::RedisVersion;

impl Value for RedisVersion {
    fn assign(&mut self, kind: &ValueKind, text: &str) -> Result<(), InvalidValue> {
        let numbers: Vec<Option<u8>> = text.split('.').map(|number| number.parse().ok()).collect();
        let [Some(major), Some(minor), Some(patch)] = numbers[..] else {
            return Err(InvalidValue(format!(
                "argument must be {}",
                Self::expects(kind)
            )));
        };
        *self = Self {
            major,
            minor,
            patch,
        };
        Ok(())
    }

    fn print(&self, _: &ValueKind) -> String {
        self.to_string()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("three numbers up to 255, such as `8.0.2`")
    }
}
