//! The `larder` program: the command line of the crate `cli`, with the server of the crate `app`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// jemalloc keeps peak resident memory at 1.13 times `maxmemory` with values of mixed sizes,
/// mimalloc at 1.37 times. Its settings are in `src/base/os/allocator.rs`. The store allocates its
/// own slabs from it too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    // Only this crate is compiled with the flag that links the program statically.
    if cfg!(target_feature = "crt-static") {
        larder::base::os::resolver::use_only_builtin_sources();
    }
    larder::base::version::set_commit(larder::COMMIT);
    larder::cli::main(larder::app::run)
}
