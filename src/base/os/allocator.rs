//! jemalloc's settings. They are part of the program, so that every way of building it gives the
//! same server.
//!
//! jemalloc reads the symbol `malloc_conf` before `main`, and then the environment variable, which
//! has the last word.
#![allow(unsafe_code)]

/// - `cache_oblivious` would pad every 64 KiB slab of the store by a page (6 %).
/// - Background threads return free pages to the system within a second.
/// - Allocations from 256 KiB on share one arena, so that a large value reuses the pages of one
///   that another thread has stored.
/// - There are two arenas for threads, not four for each core, because each takes 140 KB and a
///   background thread. The busy threads share the arena of values anyway.
/// - A thread keeps at most four freed allocations of each size from 4 KiB on. These are mostly
///   slabs of the store, and would add up to 0.8 MB.
///
/// Huge pages stay off. They made no difference to a pipelined look-up (0.65 against 0.67 µs), but
/// every 50,000th insertion waited 4 to 14 ms for one.
// SAFETY: jemalloc defines the symbol as a weak `const char *` for this purpose. A reference to the
// first byte of a C string is one.
#[cfg(target_os = "linux")]
#[unsafe(export_name = "malloc_conf")]
#[used]
static SETTINGS: &u8 =
    &c"cache_oblivious:false,background_thread:true,dirty_decay_ms:1000,muzzy_decay_ms:0,\
    oversize_threshold:262144,narenas:2,tcache_ncached_max:4096-32768:4"
        .to_bytes_with_nul()[0];

/// On macOS the names of jemalloc have a prefix. It has no background threads there, and does not
/// start if they are requested.
// SAFETY: as for Linux.
#[cfg(not(target_os = "linux"))]
#[unsafe(export_name = "_rjem_malloc_conf")]
#[used]
static SETTINGS: &u8 =
    &c"cache_oblivious:false,dirty_decay_ms:1000,muzzy_decay_ms:0".to_bytes_with_nul()[0];
