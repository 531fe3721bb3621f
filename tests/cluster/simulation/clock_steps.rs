//! Steps of the wall clocks, while clients read and write.

use crate::{FORM_MS, World, case_of};

/// Time for which the replicas are watched after a step.
const WATCHED_MS: u64 = 2_000;

/// The clock of one node or of all nodes is set forward, and then back.
pub fn replicas_stay_in_sync_through_steps_of_the_clocks(seed: u64) {
    let mut world = World::replicated(seed, &[false; 3], 1);
    world.settle(FORM_MS);
    world.is_quiet = false;
    for ahead_ms in [0, 60_000, -60_000] {
        for host in &mut world.hosts[..case_of(seed, &[1, 3])] {
            host.wall_ahead_ms = ahead_ms;
        }
        world.watch(WATCHED_MS, "all slots have a replica", |world| {
            world.seen.newest().under_replicated() == 0
        });
    }
    world.clients.read_all(&world.hosts, &world.seen);
}
