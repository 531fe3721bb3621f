//! Errors of values and of settings. Their texts are for the user.

/// A value that a parameter does not accept. The text says what the argument must be, in Redis's
/// words where Redis has them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValue(pub String);

impl InvalidValue {
    /// An error with this text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// An error that names the valid values.
    pub(crate) fn expected(values: &str) -> Self {
        Self(format!("argument must be {values}"))
    }
}

/// Settings that the server cannot use, or an unusable file that they name. The text has one line
/// for each mistake.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SettingError(pub String);

impl SettingError {
    /// An error with this text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Puts the place of the mistake, such as a flag or a line of a file, before the text.
    pub fn at(self, origin: impl std::fmt::Display) -> Self {
        Self(format!("{origin}: {self}"))
    }
}
