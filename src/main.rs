//! The `larder` program: the command line of the crate `cli`, with the server of the crate `app`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// jemalloc keeps peak resident memory at 1.13 times `maxmemory` with values of mixed sizes,
/// mimalloc at 1.37 times. Its settings are in `src/base/os/allocator.rs`. The store allocates its
/// own slabs from it too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    larder::base::version::set_commit(larder::COMMIT);
    larder::cli::main(larder::app::run)
}
