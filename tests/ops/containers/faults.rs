//! Failures of containers. Other nodes take over the slots, no slot has two owners, and a returning
//! node gets its share at any address.

use super::nodes::{addresses, ask, form_one_cluster, info};
use std::collections::BTreeMap;
use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};
use support::client::encode;
use support::docker::{Container, IMAGE, PORT, Project, with_engine};
use support::frame::Frame;

/// Number of nodes in each cluster.
const NODES: usize = 5;
/// Duration of a pause, several times the length of a lease.
const PAUSED: Duration = Duration::from_secs(10);
/// Number of keys that are checked for two owners.
const PROBES: usize = 64;

/// A key in a slot that the node at `address` owns.
fn key_of(address: SocketAddr) -> String {
    let served = |key: &String| matches!(ask(address, &["GET", key]), Some(Frame::Null));
    (0..10_000)
        .map(|number| format!("of-{number}"))
        .find(served)
        .expect("the node owns slots")
}

/// Waits until exactly these nodes form one cluster. Prints the time since `since`.
#[track_caller]
fn wait_until_healthy(project: &Project<'_>, what: &str, since: Instant, addresses: &[SocketAddr]) {
    project.wait(what, || form_one_cluster(addresses));
    println!("measured: {what} after {:.1?}", since.elapsed());
}

/// A connection that stays open while its node does not answer.
struct OpenConnection(TcpStream);

impl OpenConnection {
    fn open(address: SocketAddr) -> OpenConnection {
        let stream = TcpStream::connect(address).expect("the socket listens");
        stream
            .set_read_timeout(Some(Duration::from_secs(30)))
            .expect("a limit");
        let mut connection = OpenConnection(stream);
        connection.send(&["PING"]);
        assert_eq!(format!("{}", connection.receive(1)[0]), "PONG");
        connection
    }

    fn send(&mut self, words: &[&str]) {
        self.0.write_all(&encode(words)).expect("it is sent");
    }

    fn receive(&mut self, count: usize) -> Vec<Frame> {
        let mut reader = BufReader::new(&self.0);
        (0..count)
            .map(|_| Frame::read(&mut reader, &mut Vec::new()).expect("a reply"))
            .collect()
    }
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn a_lost_container_is_replaced() {
    with_engine(|engine| {
        let project = Project::new(engine, "docker/compose.yml", &[]);
        project.scale(NODES);
        let all = addresses(&project);
        project.wait("five nodes form one cluster", || form_one_cluster(&all));
        let before = ask(all[0], &["CLUSTER", "MYID"]).map_or(String::new(), |id| id.text());
        let began = Instant::now();
        engine.docker(&["rm", "--force", "--volumes", &project.containers()[0].name]);
        wait_until_healthy(
            &project,
            "after `docker rm --force` the other four serve all slots",
            began,
            &all[1..],
        );

        let began = Instant::now();
        project.scale(NODES);
        wait_until_healthy(
            &project,
            "a container in place of the dead one has its share",
            began,
            &addresses(&project),
        );
        project.wait("the dead node is forgotten", || {
            ask(all[1], &["CLUSTER", "NODES"]).is_some_and(|nodes| !nodes.text().contains(&before))
        });
    });
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn a_resumed_container_returns_no_stale_data() {
    with_engine(|engine| {
        let project = Project::new(engine, "docker/compose.yml", &[]);
        project.scale(NODES);
        let all = addresses(&project);
        project.wait("five nodes form one cluster", || form_one_cluster(&all));
        let key = key_of(all[0]);
        let mut connection = OpenConnection::open(all[0]);
        connection.send(&["SET", &key, "old"]);
        assert_eq!(format!("{}", connection.receive(1)[0]), "OK");

        let began = Instant::now();
        let name = &project.containers()[0].name;
        engine.docker(&["pause", name]);
        connection.send(&["GET", &key]);
        connection.send(&["SET", &key, "late"]);
        wait_until_healthy(
            &project,
            "after `docker pause` the other four serve all slots",
            began,
            &all[1..],
        );
        let set = all[1..]
            .iter()
            .filter_map(|node| ask(*node, &["SET", &key, "new"]));
        assert_eq!(
            set.filter(|reply| format!("{reply}") == "OK").count(),
            1,
            "another node owns the slot"
        );
        thread::sleep(PAUSED.saturating_sub(began.elapsed()));

        let began = Instant::now();
        engine.docker(&["unpause", name]);
        for reply in connection.receive(2) {
            let Frame::Error(text) = &reply else {
                panic!("it answers {reply}\n{}", project.logs())
            };
            assert!(
                text.starts_with("CLUSTERDOWN") || text.starts_with("MOVED"),
                "{text}"
            );
        }
        wait_until_healthy(
            &project,
            "the container that was paused has its share again",
            began,
            &all,
        );
        let values: Vec<String> = all
            .iter()
            .filter_map(|node| ask(*node, &["GET", &key]))
            .filter(|reply| matches!(reply, Frame::Bulk(_)))
            .map(|reply| reply.text())
            .collect();
        assert_eq!(values, ["new"]);
    });
}

/// A network through which the test reaches nodes that are isolated from each other. Removed with
/// this value.
struct TestNetwork<'p> {
    project: &'p Project<'p>,
    name: String,
}

impl<'p> TestNetwork<'p> {
    fn create(project: &'p Project<'p>) -> TestNetwork<'p> {
        let name = format!("{}-window", project.name);
        project.engine.docker(&["network", "create", &name]);
        for one in project.containers() {
            project
                .engine
                .docker(&["network", "connect", &name, &one.name]);
        }
        TestNetwork { project, name }
    }

    /// The address of a container on this network.
    fn address(&self, one: &Container) -> SocketAddr {
        let format = format!(
            "{{{{(index .NetworkSettings.Networks {:?}).IPAddress}}}}",
            self.name
        );
        let ip = self
            .project
            .engine
            .docker(&["inspect", "--format", &format, &one.name]);
        SocketAddr::new(ip.parse().expect("an address"), PORT)
    }
}

impl Drop for TestNetwork<'_> {
    fn drop(&mut self) {
        for one in self.project.containers() {
            self.project.engine.try_docker(&[
                "network",
                "disconnect",
                "--force",
                &self.name,
                &one.name,
            ]);
        }
        self.project
            .engine
            .try_docker(&["network", "rm", &self.name]);
    }
}

/// Writes keys in many slots to every node. Returns how many keys were accepted by no node, by one,
/// and by several.
fn owners(nodes: &[SocketAddr]) -> BTreeMap<usize, usize> {
    let mut owners = BTreeMap::new();
    for number in 0..PROBES {
        let key = format!("probe-{number}");
        let accepts = |node: &&SocketAddr| {
            ask(**node, &["SET", &key, "x"]).is_some_and(|r| format!("{r}") == "OK")
        };
        *owners
            .entry(nodes.iter().filter(accepts).count())
            .or_default() += 1;
    }
    owners
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn two_of_five_isolated_nodes_stop_serving_and_return() {
    with_engine(|engine| {
        let project = Project::new(engine, "docker/compose.yml", &[]);
        project.scale(NODES);
        let all = addresses(&project);
        project.wait("five nodes form one cluster", || form_one_cluster(&all));
        let containers = project.containers();
        let test_network = TestNetwork::create(&project);
        let seen: Vec<SocketAddr> = containers
            .iter()
            .map(|one| test_network.address(one))
            .collect();
        assert_eq!(owners(&seen), BTreeMap::from([(1, PROBES)]));

        let network = format!("{}_larder", project.name);
        let began = Instant::now();
        for one in &containers[3..] {
            engine.docker(&["network", "disconnect", &network, &one.name]);
        }
        // No slot has two owners at any time during the partition.
        project.wait("three nodes serve all slots", || {
            let owners = owners(&seen);
            assert!(
                owners.keys().all(|count| *count <= 1),
                "{owners:?}\n{}",
                project.logs()
            );
            owners == BTreeMap::from([(1, PROBES)]) && form_one_cluster(&seen[..3])
        });
        println!(
            "measured: three of five serve all slots {:.1?} after two were cut off",
            began.elapsed()
        );
        for node in &seen[3..] {
            assert_eq!(info(*node, "cluster_state"), "fail");
            let said =
                ask(*node, &["GET", "probe-0"]).map_or(String::new(), |reply| format!("{reply}"));
            assert!(said.starts_with("-CLUSTERDOWN"), "{said}");
        }

        // Other containers take the free addresses, so that both nodes return at new ones.
        let strangers = ["stranger-1", "stranger-2"].map(|name| format!("{}-{name}", project.name));
        for name in &strangers {
            engine.docker(&[
                "run",
                "--detach",
                "--name",
                name,
                "--network",
                &network,
                IMAGE,
            ]);
        }
        let taken: Vec<SocketAddr> = strangers
            .iter()
            .filter_map(|name| engine.inspect(name).address())
            .collect();
        let left: Vec<SocketAddr> = containers[3..]
            .iter()
            .filter_map(Container::address)
            .collect();
        assert!(
            taken.iter().all(|address| left.contains(address)),
            "{taken:?} of {left:?}"
        );
        let began = Instant::now();
        for one in &containers[3..] {
            engine.docker(&[
                "network", "connect", "--alias", "larder", &network, &one.name,
            ]);
        }
        let format = format!("{{{{(index .NetworkSettings.Networks {network:?}).IPAddress}}}}");
        let now = containers
            .iter()
            .map(|one| engine.docker(&["inspect", "--format", &format, &one.name]));
        let now: Vec<String> = now.map(|ip| format!(" {ip}:{PORT}@")).collect();
        project.wait(
            "all five nodes are listed at their addresses, with their shares",
            || {
                let shown =
                    ask(seen[0], &["CLUSTER", "NODES"]).map_or(String::new(), |nodes| nodes.text());
                now.iter().all(|address| shown.contains(address)) && form_one_cluster(&seen)
            },
        );
        println!(
            "measured: the two isolated nodes have their share again, at new addresses, after {:.1?}",
            began.elapsed()
        );
        for name in &strangers {
            engine.docker(&["rm", "--force", name]);
        }
    });
}
