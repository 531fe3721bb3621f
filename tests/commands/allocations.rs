//! Frequent cache commands allocate no memory once buffers and slabs exist.
//!
//! The test executes commands on its own thread, without sockets, and reads the allocator's count
//! of bytes for that thread. It does not depend on time.

use larder::config::Config;
use larder::resp::args::OwnedArgs;
use larder::store::memory::size_class::allocated_bytes;
use support::compression;
use support::embedded::EmbeddedServer;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measured runs of each command.
const RUNS: usize = 100;

#[test]
fn frequent_commands_do_not_allocate() {
    let value = "v".repeat(100);
    let large = "v".repeat(100_000);
    let requests: &[&[&str]] = &[
        &["SET", "key", &value],
        // A constant expiration time: a moving one may need new room in the expiration index.
        &["SET", "key", &value, "EXAT", "4102444800"],
        &["SET", "key", &value, "XX", "GET", "KEEPTTL"],
        &["GET", "key"],
        &["GET", "none"],
        &["GET", "large"],
        &["MGET", "key", "none", "large", "number"],
        &["MSET", "key", &value, "other", &value],
        &["STRLEN", "key"],
        &["GETRANGE", "key", "1", "-2"],
        &["GETEX", "key", "EXAT", "4102444800"],
        // Far from a change in the number of digits, which would change the size of the entry.
        &["SET", "number", "5000000"],
        &["INCR", "number"],
        &["INCR", "9"],
        &["DECRBY", "number", "1000"],
        &["SETRANGE", "key", "10", "part"],
    ];
    let mut server = EmbeddedServer::new(compression::with(Config::default(), compression::NEVER));
    // On a busy machine any command may be slow enough for an entry of the slow log.
    let no_slow_log = ["CONFIG", "SET", "slowlog-log-slower-than", "-1"];
    assert!(!server.run(&OwnedArgs::from_slices(&no_slow_log)));
    let allocated =
        tikv_jemalloc_ctl::thread::allocatedp::read().expect("jemalloc counts for each thread");
    let before = allocated.get();
    server.run(&OwnedArgs::from_slices(&["SET", "large", &large]));
    let took = allocated.get() - before;
    assert!(
        took >= large.len() as u64,
        "a large value took only {took} bytes: the count is wrong"
    );
    for request in requests {
        let request = OwnedArgs::from_slices(request);
        // The first runs fill reusable buffers.
        for _ in 0..RUNS {
            assert!(!server.run(&request), "{request:?} failed");
        }
        let before = allocated.get();
        for _ in 0..RUNS {
            assert!(!server.run(&request), "{request:?} failed");
        }
        assert_eq!(
            allocated.get() - before,
            0,
            "bytes allocated by {RUNS} times {request:?}"
        );
    }
}

/// On ARM64 the store assumes the large pages of the published builds.
#[test]
fn a_long_string_counts_as_the_memory_that_jemalloc_takes_for_it() {
    let allocated =
        tikv_jemalloc_ctl::thread::allocatedp::read().expect("jemalloc counts for each thread");
    for length in (1_000..2_000_000).step_by(7_001) {
        let before = allocated.get();
        drop(std::hint::black_box(Vec::<u8>::with_capacity(length)));
        let taken_bytes = (allocated.get() - before) as usize;
        let counted_bytes = allocated_bytes(length);
        assert!(
            counted_bytes == taken_bytes
                || cfg!(target_arch = "aarch64") && counted_bytes > taken_bytes,
            "{length} bytes take {taken_bytes}, and count as {counted_bytes}"
        );
    }
}

/// A copy of all libraries, or a list of them, would show in the bytes.
#[test]
fn changes_of_a_library_do_not_cost_more_beside_many_others() {
    let mut server = EmbeddedServer::new(compression::with(Config::default(), compression::NEVER));
    let allocated =
        tikv_jemalloc_ctl::thread::allocatedp::read().expect("jemalloc counts for each thread");
    let mut round = |number: usize| {
        let function = format!("f{number}");
        let source =
            format!("#!lua name=l{number}\nredis.register_function('{function}', function() end)");
        let requests: [&[&str]; 6] = [
            &["FUNCTION", "LOAD", &source],
            &["FUNCTION", "DELETE", &format!("l{number}")],
            &["FUNCTION", "LOAD", &source],
            &["FUNCTION", "LOAD", "REPLACE", &source],
            &["FCALL", &function, "0"],
            &["FCALL", "f0", "0"],
        ];
        let before = allocated.get();
        for request in requests {
            assert!(
                !server.run(&OwnedArgs::from_slices(request)),
                "{request:?} failed"
            );
        }
        allocated.get() - before
    };
    let bytes: Vec<u64> = (0..500).map(&mut round).collect();
    // The least of some rounds leaves out those in which a table grows.
    let early = bytes[..20].iter().min().expect("rounds");
    let late = bytes[480..].iter().min().expect("rounds");
    assert!(
        *late < 2 * early,
        "{early} bytes at first, and {late} bytes at last"
    );
}
