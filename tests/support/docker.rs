//! A Docker engine for tests, with compose projects and their containers.
//!
//! Tests use a running engine if there is one. Otherwise each test starts its own engine, which
//! needs root. That engine has its own network namespace, so that its bridges and packet filters do
//! not affect the machine. [`with_engine`] starts the test program again inside that namespace.
//! Images are kept between runs in cargo's target folder; containers and networks are removed.
//!
//! Only one test at a time uses the engine. The image contains the binary under test if that is
//! static, as in `.ci/run`. Otherwise `docker/build` compiles one, which takes minutes.

use super::cluster::PATIENT_TIMEOUT_MS;
use super::paths::in_repository;
use super::program;
use super::tool::{self, Finished};
use std::env;
use std::fs::{self, File};
use std::io::{Write, stderr};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longest wait for any condition.
const LIMIT: Duration = Duration::from_secs(60);
/// Longest run of one test inside the namespace, including the build of the binary.
const TEST_LIMIT: Duration = Duration::from_secs(1200);
/// Pause between two checks of a condition.
const PAUSE: Duration = Duration::from_millis(20);
/// Set for the test program that runs inside the namespace.
const INSIDE: &str = "LARDER_TEST_IN_OWN_NETWORK";
/// The client port in a container.
pub const PORT: u16 = 6379;
/// The image under test.
pub const IMAGE: &str = "larder-under-test";
/// The image with the HAProxy of this machine.
const HAPROXY_IMAGE: &str = "haproxy-under-test";

/// Runs an engine until standard input ends, then removes its containers. The input ends with the
/// test, even if that panics. $1 is the folder for images, $2 the folder for all other files.
const KEEPER: &str = r#"
ip link set lo up
dockerd --bridge none --data-root "$1" --exec-root "$2/exec" --pidfile "$2/pid" --host "unix://$2/socket" >"$2/log" 2>&1 &
engine=$!
read -r _
export DOCKER_HOST="unix://$2/socket"
docker ps --all --quiet | xargs -r docker rm --force --volumes >/dev/null
kill "$engine"
wait "$engine"
"#;

/// A running engine that has the image [`IMAGE`].
pub struct Engine {
    own: Option<(Child, TempDir)>,
    host: Option<String>,
}

/// Runs `body` with an engine. Without an engine the test is
/// skipped, or fails with `CI=true`.
#[track_caller]
pub fn with_engine(body: impl FnOnce(&Engine)) {
    if !tool::is_installed("docker", &["--version"])
        || compose_program().is_none()
        || static_program().is_none()
    {
        return;
    }
    if env::var_os(INSIDE).is_some() {
        return body(&Engine::start_own());
    }
    // Tests share the name of the image and the engine's folder. A file lock also excludes other
    // processes.
    let turn = File::create(program::kept_files().join("docker.lock")).expect("a file");
    turn.lock().expect("a lock on the file");
    if answers(None) {
        let engine = Engine {
            own: None,
            host: None,
        };
        engine.build();
        return body(&engine);
    }
    if !tool::is_installed("dockerd", &["--version"])
        || !tool::is_installed("unshare", &["--net", "--mount", "true"])
    {
        return;
    }
    // The namespace has no way to the package mirrors.
    build_with(Command::new(in_repository("docker/build")).arg("--install"));
    let program = env::current_exe().expect("the path of this test program");
    // The test harness gives each thread the name of its test.
    let test = thread::current()
        .name()
        .expect("a test calls this")
        .to_owned();
    let mut again = Command::new("unshare");
    again
        .arg("--net")
        .arg(program)
        .args([&test, "--exact", "--include-ignored", "--nocapture"])
        .env(INSIDE, "yes");
    let finished =
        tool::run_for(&mut again, b"", TEST_LIMIT).unwrap_or_else(|partial| panic!("{partial}"));
    // Measurements are printed even if the test passes.
    let _ = stderr().write_all(measured(&finished.all()).as_bytes());
    assert!(
        finished.status.success() && finished.stdout.contains("1 passed"),
        "{}",
        finished.all()
    );
}

/// The lines that report measurements or skipped tests.
fn measured(text: &str) -> String {
    let lines = text
        .lines()
        .filter(|line| line.starts_with("measured: ") || line.starts_with("SKIPPED: "));
    lines.map(|line| format!("{line}\n")).collect()
}

fn answers(host: Option<&str>) -> bool {
    let mut command = Command::new("docker");
    if let Some(host) = host {
        command.env("DOCKER_HOST", host);
    }
    let found = command
        .args(["info", "--format", "{{.ServerVersion}}"])
        .stdin(Stdio::null())
        .output();
    found.is_ok_and(|output| output.status.success() && output.stdout.len() > 1)
}

/// The command for compose projects: `docker compose` or `docker-compose`.
pub fn compose_program() -> Option<Vec<&'static str>> {
    // docker-compose takes half a second to answer.
    static FOUND: OnceLock<Option<Vec<&str>>> = OnceLock::new();
    let find = || {
        let newer = Command::new("docker")
            .args(["compose", "version"])
            .stdin(Stdio::null())
            .output();
        if newer.is_ok_and(|output| output.status.success()) {
            return Some(vec!["docker", "compose"]);
        }
        tool::is_installed("docker-compose", &["version"]).then(|| vec!["docker-compose"])
    };
    FOUND.get_or_init(find).clone()
}

/// Arguments that make `docker/build` create [`IMAGE`].
pub fn build_options() -> [String; 4] {
    let program = static_program().expect("a test with an engine has the static program");
    [
        "--tag".to_owned(),
        IMAGE.to_owned(),
        "--of".to_owned(),
        program,
    ]
}

/// The program under test with a static link, as images and packages have it. Skips the test and
/// returns `None` without it.
#[track_caller]
pub fn static_program() -> Option<String> {
    let program = env::var("LARDER_TEST_STATIC").ok();
    if program.is_none() {
        tool::skip(
            "LARDER_TEST_STATIC names no static program",
            "run this test with tests/run system",
        );
    }
    program
}

/// Runs one of the scripts that build, which must succeed. Its first run compiles and downloads
/// tools.
#[track_caller]
pub fn build_with(script: &mut Command) -> Finished {
    let finished = tool::run_for(script, b"", TEST_LIMIT);
    let finished =
        finished.unwrap_or_else(|partial| panic!("{script:?} takes too long: {partial}"));
    assert!(finished.status.success(), "{script:?}: {}", finished.all());
    finished
}

#[track_caller]
fn wait(what: &str, logs: impl Fn() -> String, mut condition: impl FnMut() -> bool) -> Duration {
    let began = Instant::now();
    while !condition() {
        assert!(
            began.elapsed() < LIMIT,
            "timed out after {LIMIT:?}: {what}\n{}",
            logs()
        );
        thread::sleep(PAUSE);
    }
    began.elapsed()
}

impl Engine {
    #[track_caller]
    fn start_own() -> Engine {
        let kept = program::kept_files().join("docker");
        fs::create_dir_all(&kept).expect("a folder for images");
        // The path of a Unix socket must be short.
        let dir = tempfile::Builder::new()
            .prefix("docker")
            .tempdir_in("/tmp")
            .expect("a folder");
        let keeper = Command::new("sh")
            .args(["-c", KEEPER, "keeper"])
            .args([&kept, dir.path()])
            .stdin(Stdio::piped())
            .spawn()
            .expect("a shell");
        let host = format!("unix://{}/socket", dir.path().display());
        let engine = Engine {
            own: Some((keeper, dir)),
            host: Some(host.clone()),
        };
        engine.await_own(&host);
        engine.build();
        engine
    }

    #[track_caller]
    fn await_own(&self, host: &str) {
        let log = || {
            self.own
                .as_ref()
                .and_then(|(_, dir)| fs::read_to_string(dir.path().join("log")).ok())
        };
        wait(
            "dockerd answers",
            || log().unwrap_or_default(),
            || answers(Some(host)),
        );
    }

    /// Builds the image with `docker/build`.
    #[track_caller]
    fn build(&self) {
        let mut command = Command::new(in_repository("docker/build"));
        command.args(build_options());
        build_with(&mut self.at(command));
    }

    /// Whether it was started by the test, in a network namespace of its own.
    pub fn is_own(&self) -> bool {
        self.own.is_some()
    }

    /// The same command, but for this engine.
    pub fn at(&self, mut command: Command) -> Command {
        if let Some(host) = &self.host {
            command.env("DOCKER_HOST", host);
        }
        command
    }

    /// Runs `docker` with these arguments; whatever it says.
    #[track_caller]
    pub fn try_docker(&self, arguments: &[&str]) -> Finished {
        let mut command = Command::new("docker");
        command.args(arguments);
        tool::run(&mut self.at(command), b"")
    }

    /// Runs `docker` with these arguments, which must succeed; gives what it printed, trimmed.
    #[track_caller]
    pub fn docker(&self, arguments: &[&str]) -> String {
        let finished = self.try_docker(arguments);
        assert!(
            finished.status.success(),
            "docker {arguments:?}: {}",
            finished.all()
        );
        finished.stdout.trim().to_owned()
    }

    /// Waits for a condition. After [`LIMIT`] it panics with `what` and the logs of `containers`.
    /// Returns the time this took.
    #[track_caller]
    pub fn wait(
        &self,
        what: &str,
        containers: &[String],
        condition: impl FnMut() -> bool,
    ) -> Duration {
        let log = |name: &String| format!("--- {name}\n{}", self.try_docker(&["logs", name]).all());
        wait(what, || containers.iter().map(log).collect(), condition)
    }

    /// A container, as it is now.
    #[track_caller]
    pub fn inspect(&self, name: &str) -> Container {
        let format = "{{.Name}} {{.State.StartedAt}} {{.State.Status}} \
                      {{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}";
        let text = self.docker(&["inspect", "--format", format, name]);
        let mut words = text.split_whitespace();
        let mut next = || words.next().unwrap_or_default();
        Container {
            name: next().trim_start_matches('/').to_owned(),
            started: next().to_owned(),
            status: next().to_owned(),
            ip: next().parse().ok(),
        }
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if let Some((mut keeper, _dir)) = self.own.take() {
            drop(keeper.stdin.take());
            // Fails only when it has ended already.
            let _ = keeper.wait();
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    pub name: String,
    /// The time of its start in the engine's format.
    pub started: String,
    /// `running`, `paused`, `exited` and so on.
    pub status: String,
    pub ip: Option<IpAddr>,
}

impl Container {
    /// Where it serves clients.
    pub fn address(&self) -> Option<SocketAddr> {
        self.ip.map(|ip| SocketAddr::new(ip, PORT))
    }
}

/// A project of the shipped compose file; taken down when dropped.
pub struct Project<'e> {
    pub engine: &'e Engine,
    pub name: String,
    file: PathBuf,
    env: Vec<(String, String)>,
}

impl<'e> Project<'e> {
    /// A project without containers. `env` sets the variables of the compose file.
    pub fn new(engine: &'e Engine, file: &str, env: &[(&str, &str)]) -> Project<'e> {
        let own = [("LARDER_IMAGE", IMAGE)];
        let env = own
            .iter()
            .chain(env)
            .map(|(name, value)| (String::from(*name), String::from(*value)));
        let name = format!("larder-test-{}", std::process::id());
        Project {
            engine,
            name,
            file: in_repository(file),
            env: env.collect(),
        }
    }

    /// Sets a variable of the compose file for later commands.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Makes an image for the service `haproxy`, so that none is pulled.
    #[must_use]
    pub fn with_haproxy(mut self) -> Self {
        let script = Command::new(in_repository("tests/ops/containers/haproxy-image"));
        build_with(self.engine.at(script).arg(HAPROXY_IMAGE));
        self.set_variable("HAPROXY_IMAGE", HAPROXY_IMAGE);
        self.set_variable("HAPROXY_CHECK_TIMEOUT", PATIENT_TIMEOUT_MS);
        self
    }

    /// A command with the engine, the name and the variables of this project.
    fn command(&self, program: &str) -> Command {
        let mut command = self.engine.at(Command::new(program));
        command
            .env("COMPOSE_PROJECT_NAME", &self.name)
            .envs(self.env.iter().cloned());
        command
    }

    fn compose_command(&self) -> Command {
        let program = compose_program().expect("the compose program was found before");
        let mut command = self.command(program[0]);
        command.args(&program[1..]).arg("-f").arg(&self.file);
        command
    }

    /// The name of a service's containers, up to their number.
    pub fn container_prefix(&self, service: &str) -> String {
        let is_version_1 = compose_program() == Some(vec!["docker-compose"]);
        let separator = if is_version_1 { '_' } else { '-' };
        format!("{}{separator}{service}{separator}", self.name)
    }

    /// Runs commands of the documentation, which must succeed, and returns their output. In both,
    /// the nodes have the names that a reader sees.
    #[track_caller]
    pub fn run_commands(&self, script: &str) -> String {
        let documented = "larder-larder-";
        let actual = self.container_prefix("larder");
        let program = compose_program().expect("the compose program was found before");
        let script = script
            .replace("docker compose", &program.join(" "))
            .replace(documented, &actual);

        let mut shell = self.command("bash");
        shell.args(["-exc", &script]).current_dir(in_repository(""));
        build_with(&mut shell).stdout.replace(&actual, documented)
    }

    /// Runs a compose command, which must succeed.
    #[track_caller]
    pub fn compose(&self, arguments: &[&str]) -> Finished {
        let finished = tool::run(self.compose_command().args(arguments), b"");
        assert!(
            finished.status.success(),
            "compose {arguments:?}: {}",
            finished.all()
        );
        finished
    }

    /// Runs `up` with this number of nodes, and without the service `haproxy`.
    #[track_caller]
    pub fn scale(&self, nodes: usize) {
        self.compose(&[
            "up",
            "-d",
            "--no-build",
            "--scale",
            &format!("larder={nodes}"),
            "larder",
        ]);
    }

    /// The containers of all nodes, sorted by name.
    #[track_caller]
    pub fn containers(&self) -> Vec<Container> {
        let project = format!("label=com.docker.compose.project={}", self.name);
        let names = self.engine.docker(&[
            "ps",
            "--all",
            "--filter",
            &project,
            "--format",
            "{{.Names}}",
        ]);
        let mut containers: Vec<Container> = names
            .lines()
            .filter(|name| !name.contains("haproxy"))
            .map(|name| self.engine.inspect(name))
            .collect();
        containers.sort_by(|a, b| a.name.cmp(&b.name));
        containers
    }

    /// The logs of all nodes.
    pub fn logs(&self) -> String {
        let logs = |one: &Container| {
            format!(
                "--- {one:?}\n{}",
                self.engine.try_docker(&["logs", &one.name]).all()
            )
        };
        self.containers().iter().map(logs).collect()
    }

    /// Waits for a condition. After [`LIMIT`] it panics with `what` and the logs of all nodes.
    /// Returns the time this took.
    #[track_caller]
    pub fn wait(&self, what: &str, condition: impl FnMut() -> bool) -> Duration {
        wait(what, || self.logs(), condition)
    }
}

impl Drop for Project<'_> {
    fn drop(&mut self) {
        let down = ["down", "--volumes", "--remove-orphans", "--timeout", "0"];
        // An error leaves containers behind, which the engine removes at its end.
        drop(self.compose_command().args(down).output());
    }
}
