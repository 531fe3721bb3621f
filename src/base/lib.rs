//! Building blocks for all other crates, without Redis commands, sockets or keys.
//!
//! ```text
//! clock    wall, monotonic and boot time     num/         integers and doubles as Redis formats them
//! rng      seedable random numbers           text         numbers and names for people
//! lock     mutexes without poisoning         glob         patterns of KEYS, SCAN and PSUBSCRIBE
//! slot     hash tag, CRC16, hash slot        version      versions of Redis and Larder
//! limits   shared fixed bounds               cpu_yield    cooperative yielding during long work
//! crc64    checksum of DUMP and RDB files    file         creates files with safe modes
//! hash     FNV-1a, the same in each process  os/          all that differs between Linux and macOS
//! sort/    one sort for all cold callers     invariant    checks that a release makes, too
//! wait     why a request waits, and its rule
//! ```
#![warn(unreachable_pub)]

pub mod clock;
pub mod cpu_yield;
pub mod crc64;
pub mod file;
pub mod glob;
pub mod hash;
pub mod invariant;
pub mod limits;
pub mod lock;
pub mod num;
pub mod os;
pub mod rng;
pub mod slot;
pub mod sort;
pub mod text;
pub mod version;
pub mod wait;
