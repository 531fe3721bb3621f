//! The commands of docs/guides/install.md and systemd.md, in a Docker engine and on hosts with a
//! fresh Debian.

use super::debian::{self, Host, REPOSITORY};
use super::{VERSION, assert_contains, bash, build_packages};
use support::docker::{IMAGE, build_options, build_with, static_program, with_engine};
use support::namespaces::Network;
use support::pages;
use support::paths::in_repository;
use support::server::wait_until;

const INSTALL: &str = "docs/guides/install.md";
const SYSTEMD: &str = "docs/guides/systemd.md";

/// The `sh` blocks of a page. The pattern that takes them has a name for each, so no new block is
/// left out.
#[track_caller]
fn blocks_of<const COUNT: usize>(page: &str) -> [String; COUNT] {
    let text = pages::read(page);
    let blocks: Vec<String> = pages::shell_blocks(&text)
        .into_iter()
        .map(str::to_owned)
        .collect();
    blocks
        .try_into()
        .unwrap_or_else(|_| panic!("{page} has not {COUNT} blocks; let a test run each of them"))
}

/// The other tests here run only at night.
#[test]
fn no_block_is_left_out() {
    let [_, _, _, _, from_source] = blocks_of(INSTALL);
    assert!(pages::is_build(&from_source));
    blocks_of::<9>(SYSTEMD);
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn the_container_keeps_its_keys() {
    with_engine(|engine| {
        let [start, remove, _, _, _] = blocks_of(INSTALL);
        let script = format!("{start}{remove}")
            .replace(
                "docker build -f docker/Dockerfile -t larder .",
                &format!("docker/build {}", build_options().join(" ")),
            )
            .replace(
                "larder-demo",
                &format!("larder-test-{}", std::process::id()),
            )
            .replace("127.0.0.1:6379:", "127.0.0.1::")
            .replace("/data larder\n", &format!("/data {IMAGE}\n"));
        let printed = build_with(&mut engine.at(bash(&in_repository(""), &script))).stdout;
        println!("{printed}");
        assert_contains(&printed, &["OK\n", "hello\n", "health   ok"]);
    });
}

#[test]
#[ignore = "nightly: installs a Debian"]
fn the_package_and_the_archive_install_in_a_fresh_debian() {
    if !debian::is_possible() {
        return;
    }
    let Some(program) = static_program() else {
        return;
    };
    let packages = build_packages(&program);
    let network = Network::new(1);
    let [_, _, package, archive, _] = blocks_of(INSTALL);
    for (block, expected) in [(package, "PONG\n"), (archive, &format!("larder {VERSION}"))] {
        let host = Host::boot(&network, 0, packages.path());
        assert_contains(
            &host.run(REPOSITORY, &block.replace("docker/package/build\n", "")),
            &[expected],
        );
    }
}

#[test]
#[ignore = "nightly: installs a Debian"]
fn systemd_runs_a_server_and_a_cluster() {
    if !debian::is_possible() {
        return;
    }
    let Some(program) = static_program() else {
        return;
    };
    let packages = build_packages(&program);
    let network = Network::new(3);
    let hosts = [0, 1, 2].map(|place| Host::boot(&network, place, packages.path()));
    let [first, others @ ..] = &hosts;
    let folder = format!("{REPOSITORY}/target/packages");
    let run = |host: &Host, script: &str| host.run(&folder, script);
    let property =
        |host: &Host, name: &str| run(host, &format!("systemctl show larder --value -p {name}"));
    let [
        install,
        open,
        secret,
        join,
        wait,
        logs,
        upgrade,
        limits,
        purge,
    ] = blocks_of(SYSTEMD);

    for host in &hosts {
        assert_contains(
            &run(host, &install),
            &["active (running)", "larder.service; enabled"],
        );
        assert_contains(&run(host, &open), &["hello\n", "health   ok"]);
    }
    let process = property(first, "MainPID");
    assert_contains(
        &run(first, &format!("cat /proc/{}/status", process.trim())),
        &["Seccomp:\t2"],
    );
    run(first, "systemctl reload larder");
    assert_eq!(property(first, "MainPID"), process);
    run(first, "systemctl kill --signal KILL larder");
    wait_until("systemd restarts a crashed server", || {
        property(first, "NRestarts") == "1\n" && property(first, "ActiveState") == "active\n"
    });

    run(first, &secret);
    let secrets = run(
        first,
        "tar --create --directory /etc/larder cluster-secret password | base64 --wrap 0",
    );
    for host in others {
        run(
            host,
            &format!("echo {secrets} | base64 --decode | tar --extract --directory /etc/larder"),
        );
    }
    for host in &hosts {
        run(host, &join);
    }
    assert_contains(
        &run(first, &wait),
        &["3 nodes serve all slots", "OK\n", "cache-3"],
    );
    assert_contains(&run(first, &logs), &["INFO"]);

    for host in &hosts {
        let process = property(host, "MainPID");
        assert_contains(
            &run(host, &upgrade),
            &["still the old program", "3 nodes serve all slots"],
        );
        assert_ne!(property(host, "MainPID"), process);
    }
    run(first, &limits);
    assert_eq!(property(first, "MemoryMax"), "2147483648\n");
    let read = "larder cluster wait --size 3 --config /etc/larder/larder.toml
        REDISCLI_AUTH=$(cat /etc/larder/password) larder cli -p 6380 GET visitor";
    assert_contains(&run(first, read), &["ada\n"]);

    run(first, &purge);
    assert_eq!(property(first, "ActiveState"), "inactive\n");
    let left = run(
        first,
        "find /etc/larder /etc/systemd/system/*.wants /var/lib -path '*larder*' ! -type d | sort",
    );
    assert_eq!(left, "/etc/larder/cluster-secret\n/etc/larder/password\n");
}
