//! Function libraries.
//!
//! - [`header`]: the first line of a library.
//! - [`library`]: loading a library; [`register`] has `redis.register_function`.
//! - [`flags`]: flags of functions.

pub mod flags;
pub mod header;
pub mod library;
pub(crate) mod register;
