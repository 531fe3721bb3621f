//! Machines that start with a copy of a running node's directory, while clients read and write.

use crate::{FORM_MS, SETTLE_MS, World, case_of};

/// Time for which clients write before and after the copies run.
const WRITING_MS: u64 = 1_000;
/// Longest time until a process exits, once it can reach the others.
const EXIT_MS: u64 = 10_000;

impl World {
    /// Nodes with disks and replicas, to which clients have written.
    fn with_directories(seed: u64, count: usize) -> Self {
        let mut world = Self::replicated(seed, &vec![true; count], 1);
        world.settle(FORM_MS);
        world.is_quiet = false;
        world.pass(WRITING_MS);
        world
    }

    /// Starts a machine with a copy of the directory of another one, and returns its number.
    pub fn add_copy(&mut self, original: usize) -> usize {
        let copy = self.hosts.len();
        self.add_host_with(true);
        self.hosts[copy].copy_directory(&self.hosts[original]);
        self.hosts[copy].has_duplicate = true;
        copy
    }

    /// Waits until a process has failed. Its reason must name the machine of its duplicate.
    #[track_caller]
    pub fn wait_for_exit(&mut self, number: usize, duplicate: usize) {
        self.wait(EXIT_MS, "the process exits", |world| {
            world.hosts[number].failure.is_some()
        });
        let address = format!(
            "at {}:",
            self.sim.lookup(self.hosts[duplicate].name.as_str())
        );
        let failure = &self.hosts[number].failure;
        assert!(
            failure
                .as_ref()
                .is_some_and(|reason| reason.contains(&address)),
            "{failure:?}"
        );
    }
}

/// Copies of a follower, of the leader, of a node without a vote, or of all nodes.
pub fn copied_directories_harm_nothing(seed: u64) {
    let mut world = World::with_directories(seed, 4);
    let roles = world.roles();
    let cases = [
        vec![roles.followers[0]],
        vec![roles.leader],
        roles.non_voters,
        vec![0, 1, 2, 3],
    ];
    let originals = case_of(seed, &cases.each_ref());
    let members = world.seen.newest().members.clone();
    let copies: Vec<usize> = originals
        .iter()
        .map(|original| world.add_copy(*original))
        .collect();
    for (copy, original) in copies.into_iter().zip(originals) {
        world.wait_for_exit(copy, *original);
    }
    world.watch(
        WRITING_MS,
        "the nodes serve under the same leader",
        |world| {
            world.leader() == Some(roles.leader)
                && world.hosts[..4].iter().all(|host| host.is_leased())
        },
    );
    assert_eq!(world.seen.newest().members, members);
    world.settle(SETTLE_MS);
    world.clients.read_all(&world.hosts, &world.seen);
}

/// The original still has its lease when the copy starts (S1).
pub fn a_copy_replaces_an_isolated_node_after_its_lease(seed: u64) {
    let mut world = World::with_directories(seed, 3);
    let roles = world.roles();
    let original = case_of(seed, &[roles.followers[0], roles.leader]);
    let copy = world.add_copy(original);
    world.hosts[original].has_duplicate = true;
    let others = world.all_except(&[original]);
    // A partition of the simulation refuses connections, as the port of a process that has ended
    // does.
    for other in &others {
        world.sim.hold(
            world.hosts[original].name.as_str(),
            world.hosts[*other].name.as_str(),
        );
    }
    world.wait(SETTLE_MS, "the copy has a lease", |world| {
        world.hosts[copy].is_leased()
    });
    for other in others {
        world.sim.release(
            world.hosts[original].name.as_str(),
            world.hosts[other].name.as_str(),
        );
    }
    world.wait_for_exit(original, copy);
    world.settle(SETTLE_MS);
    world.clients.read_all(&world.hosts, &world.seen);
}
