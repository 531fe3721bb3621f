//! Compose files that were written for Redis's or Valkey's image work with Larder's. `compose.yml`
//! names their origins.

use super::nodes::ask;
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use support::docker::{Project, with_engine};
use support::paths::in_repository;
use support::server::{Server, has_redis};
use support::tool;

/// The last event that a service's keys survive with Redis.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Survives {
    Nothing,
    Restart,
    Down,
}

struct Service {
    name: &'static str,
    /// Flags that redis-cli needs.
    flags: &'static str,
    survives: Survives,
}

const PASSWORD: &str = "--no-auth-warning -a hush";
const SERVICES: [Service; 13] = [
    Service {
        name: "mastodon",
        flags: "",
        survives: Survives::Down,
    },
    Service {
        name: "immich",
        flags: "",
        survives: Survives::Restart,
    },
    Service {
        name: "authentik",
        flags: "",
        survives: Survives::Down,
    },
    Service {
        name: "searxng",
        flags: "",
        survives: Survives::Nothing,
    },
    Service {
        name: "chatwoot",
        flags: "",
        survives: Survives::Down,
    },
    Service {
        name: "dify",
        flags: "",
        survives: Survives::Down,
    },
    Service {
        name: "langfuse",
        flags: PASSWORD,
        survives: Survives::Restart,
    },
    Service {
        name: "sentry",
        flags: "",
        survives: Survives::Down,
    },
    Service {
        name: "netbox",
        flags: PASSWORD,
        survives: Survives::Down,
    },
    Service {
        name: "mailcow",
        flags: PASSWORD,
        survives: Survives::Down,
    },
    Service {
        name: "unprivileged",
        flags: "-p 7000 --no-auth-warning -a hush",
        survives: Survives::Down,
    },
    Service {
        name: "variable",
        flags: PASSWORD,
        survives: Survives::Restart,
    },
    Service {
        name: "inherited",
        flags: "",
        survives: Survives::Down,
    },
];

/// The services after an `up`.
struct Running<'p> {
    project: &'p Project<'p>,
    /// The name of each service's container.
    containers: BTreeMap<String, String>,
}

impl<'p> Running<'p> {
    fn up(project: &'p Project<'p>) -> Running<'p> {
        project.compose(&["up", "-d"]);
        let filter = format!("label=com.docker.compose.project={}", project.name);
        let format = r#"{{.Label "com.docker.compose.service"}} {{.Names}}"#;
        let list = project
            .engine
            .docker(&["ps", "--all", "--filter", &filter, "--format", format]);
        let pairs = list.lines().filter_map(|line| line.split_once(' '));
        Running {
            project,
            containers: pairs
                .map(|(service, name)| (service.into(), name.into()))
                .collect(),
        }
    }

    fn wait_until_healthy(&self) {
        let mut inspect = vec!["inspect", "--format", "{{.State.Health.Status}}"];
        inspect.extend(self.containers.values().map(String::as_str));
        self.project.wait("all services are healthy", || {
            self.project
                .engine
                .docker(&inspect)
                .lines()
                .all(|status| status == "healthy")
        });
    }

    /// Runs the image's redis-cli until the server answers, and returns the reply.
    fn reply_to(&self, name: &str, command: &str) -> String {
        let service = SERVICES
            .iter()
            .find(|service| service.name == name)
            .expect("a service of the list");
        let line = format!(
            "exec {} redis-cli -e {} {command}",
            self.containers[name], service.flags
        );
        let words: Vec<&str> = line.split_whitespace().collect();
        let mut reply = String::new();
        self.project.wait(&line, || {
            let finished = self.project.engine.try_docker(&words);
            reply = finished.stdout.trim().to_owned();
            finished.status.success()
        });
        reply
    }

    /// The reply to a PING from the container's network, without a password.
    fn ping_from_outside(&self, name: &str) -> Option<String> {
        let address = self
            .project
            .engine
            .inspect(&self.containers[name])
            .address()
            .expect("an address");
        ask(address, &["PING"]).map(|reply| reply.to_string())
    }

    fn assert_settings_hold(&self) {
        assert_eq!(self.reply_to("inherited", "GET author"), "redis");
        assert_eq!(
            self.reply_to("sentry", "CONFIG GET maxmemory-policy"),
            "maxmemory-policy\nvolatile-lru"
        );
        assert_eq!(self.reply_to("mailcow", "ACL USERS"), "default\nquota");
        assert!(!self.reply_to("unprivileged", "ACL LIST").contains("nopass"));
        for (name, reply) in [
            ("sentry", "PONG"),
            ("chatwoot", "PONG"),
            ("langfuse", "-NOAUTH"),
            ("mailcow", "-NOAUTH"),
            ("variable", "-NOAUTH"),
        ] {
            self.project
                .wait(&format!("{name} answers {reply} in its network"), || {
                    self.ping_from_outside(name)
                        .is_some_and(|text| text.starts_with(reply))
                });
        }
        assert_eq!(
            self.ping_from_outside("inherited"),
            None,
            "its redis.conf binds loopback only"
        );
    }

    fn assert_keys_after(&self, event: Survives) {
        for service in &SERVICES {
            let expected = if service.survives >= event {
                "hello"
            } else {
                ""
            };
            assert_eq!(
                self.reply_to(service.name, "GET greeting"),
                expected,
                "{}",
                service.name
            );
        }
    }
}

/// Fills a folder as Redis's image would: with a snapshot by Redis that only user 999 may read.
fn write_as_redis(folder: &Path) {
    let redis = Server::start_program("redis-server", &[]);
    let mut client = redis.connect();
    client.check("SET author redis", "OK");
    client.check("SAVE", "OK");
    fs::create_dir(folder).expect("a folder");
    fs::copy(redis.dir().join("dump.rdb"), folder.join("dump.rdb")).expect("a copy");
    fs::set_permissions(folder.join("dump.rdb"), Permissions::from_mode(0o600)).expect("a mode");
    // Without root this fails, and the entry point changes the owner.
    tool::run(
        Command::new("chown").args(["-R", "999:999"]).arg(folder),
        b"",
    );
}

#[test]
#[ignore = "nightly"]
fn services_for_redis_start_and_keep_their_keys() {
    if !has_redis() {
        return;
    }
    with_engine(|engine| {
        // Docker creates folders beside the compose file.
        let folder = tempfile::tempdir().expect("a folder");
        for name in ["compose.yml", "loopback.conf", "mailcow.sh", "sentry.conf"] {
            let copy = folder.path().join(name);
            fs::copy(
                in_repository("tests/ops/containers/drop_in").join(name),
                &copy,
            )
            .expect("a copy");
            fs::set_permissions(copy, Permissions::from_mode(0o644)).expect("a mode");
        }
        let project = Project::new(
            engine,
            &folder.path().join("compose.yml").to_string_lossy(),
            &[],
        );
        write_as_redis(&folder.path().join("inherited"));

        let running = Running::up(&project);
        assert_eq!(running.containers.len(), SERVICES.len());
        running.wait_until_healthy();
        running.assert_settings_hold();
        for service in &SERVICES {
            assert_eq!(
                running.reply_to(service.name, "SET greeting hello"),
                "OK",
                "{}",
                service.name
            );
        }

        // Docker would kill a server that is slow to save on a busy machine.
        project.compose(&["restart", "--timeout", "60"]);
        running.assert_keys_after(Survives::Restart);
        // This is `down` without the removal of the network. Docker 20.10 can miscount the
        // endpoints of a network that many containers leave at once, and then refuses to remove it.
        project.compose(&["stop", "--timeout", "60"]);
        project.compose(&["rm", "--force"]);
        Running::up(&project).assert_keys_after(Survives::Down);
    });
}
