//! Commands on keys, one module for each data type, and their shared helpers.
//!
//! - [`access`]: typed access to values, and keyspace events
//! - [`elements`]: helpers of the collection types
//! - [`growth`]: the room for the result of a write
//! - [`keyspace`], [`expire`], [`scan`], [`object`], [`dump`]: commands on keys of any type
//! - [`string`], [`bitmap`], [`hyperloglog`]: strings
//! - [`list`], [`set`], [`zset`], [`geo`], [`hash`], [`stream`]: collections
//! - [`sort`]: SORT for lists, sets and sorted sets

pub mod access;
pub mod bitmap;
pub mod dump;
pub mod elements;
pub mod expire;
pub mod geo;
pub mod growth;
pub mod hash;
pub mod hyperloglog;
pub mod keyspace;
pub mod list;
pub mod object;
pub mod scan;
pub mod set;
pub mod sort;
pub mod stream;
pub mod string;
pub mod zset;
