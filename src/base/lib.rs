//! Building blocks for all other crates, without Redis commands, sockets or keys.
//!
//! ```text
//! clock    wall, monotonic and boot time     num/         integers and doubles as Redis formats them
//! rng      seedable random numbers           buffer       fast work on byte buffers
//! lock     mutexes without poisoning         text         numbers and names for people
//! slot     hash tag, CRC16, hash slot        glob         patterns of KEYS, SCAN and PSUBSCRIBE
//! limits   shared fixed bounds               version      versions of Redis and Larder
//! crc64    checksum of DUMP and RDB files    cpu_yield    cooperative yielding during long work
//! format   levels of the cluster's formats   file         creates files with safe modes
//! rules/   options for keys with a prefix    os/          all that differs between Linux and macOS
//! ```
#![warn(unreachable_pub)]

pub mod buffer;
pub mod clock;
pub mod cpu_yield;
pub mod crc64;
pub mod file;
pub mod format;
pub mod glob;
pub mod limits;
pub mod lock;
pub mod num;
pub mod os;
pub mod rng;
pub mod rules;
pub mod slot;
pub mod text;
pub mod version;
