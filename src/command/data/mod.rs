//! Commands on keys, one module for each data type, and their shared helpers.
//!
//! - [`access`]: typed access to values, and keyspace events
//! - [`elements`]: helpers of the collection types
//! - `parse`: words and numbers in requests
//! - [`long_double`]: the extended-precision arithmetic of INCRBYFLOAT
//! - [`growth`]: the room for the result of a write
//! - [`keyspace`], [`expire`], [`scan`], [`object`], [`dump`]: commands on keys of any type
//! - `listing`: the slices of KEYS
//! - [`string`], [`bitmap`], [`hyperloglog`]: strings
//! - [`list`], [`set`], [`zset`], [`geo`], [`hash`], [`stream`]: collections
//! - [`sort`]: SORT for lists, sets and sorted sets

pub mod access;
pub(crate) mod bitmap;
pub(crate) mod dump;
pub mod elements;
pub(crate) mod expire;
pub(crate) mod geo;
pub(crate) mod growth;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub mod keyspace;
pub(crate) mod list;
mod listing;
pub mod long_double;
pub(crate) mod object;
mod parse;
pub mod scan;
pub(crate) mod set;
pub(crate) mod sort;
pub mod stream;
pub(crate) mod string;
pub(crate) mod zset;
