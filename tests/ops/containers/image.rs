//! The image: its content, user, shutdown and use of the machine's resources.

use super::nodes::ask;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use support::docker::{Engine, IMAGE, with_engine};

/// Largest size of the image in bytes. The program of the tests is a third larger than that of a
/// release.
const IMAGE_BYTES_MAX: u64 = BUSYBOX_BYTES + 42_000_000;
const BUSYBOX_BYTES: u64 = 2_000_000;

/// A container on its own network. Both are removed with this value.
struct IsolatedContainer<'e> {
    engine: &'e Engine,
    name: String,
    address: SocketAddr,
}

impl<'e> IsolatedContainer<'e> {
    fn start(engine: &'e Engine, name: &str, options: &[&str]) -> IsolatedContainer<'e> {
        let name = format!("larder-test-{}-{name}", std::process::id());
        engine.docker(&["network", "create", &name]);
        let run = ["run", "--detach", "--name", &name, "--network", &name];
        engine.docker(&[&run, options, &[IMAGE]].concat());
        let address = engine
            .inspect(&name)
            .address()
            .expect("the container has an address");
        let container = IsolatedContainer {
            engine,
            name,
            address,
        };
        let names = std::slice::from_ref(&container.name);
        engine.wait("the container answers", names, || {
            container.reply_to(&["PING"]) == "PONG"
        });
        container
    }

    fn reply_to(&self, words: &[&str]) -> String {
        ask(self.address, words).map_or(String::new(), |reply| format!("{reply}"))
    }

    fn logs(&self) -> String {
        self.engine.try_docker(&["logs", &self.name]).all()
    }

    /// Sends a signal and returns the exit status.
    fn stop_with(&self, signal: &str) -> String {
        self.engine
            .docker(&["kill", "--signal", signal, &self.name]);
        self.engine.docker(&["wait", &self.name])
    }
}

impl Drop for IsolatedContainer<'_> {
    fn drop(&mut self) {
        self.engine
            .try_docker(&["rm", "--force", "--volumes", &self.name]);
        self.engine.try_docker(&["network", "rm", &self.name]);
    }
}

#[test]
#[ignore = "nightly"]
fn the_image_is_small_and_behaves() {
    with_engine(|engine| {
        let bytes: u64 = engine
            .docker(&["image", "inspect", "--format", "{{.Size}}", IMAGE])
            .parse()
            .expect("a size");
        println!("measured: the image has {bytes} bytes");
        assert!(bytes < IMAGE_BYTES_MAX, "{bytes}");
        let run = |words: &[&str]| engine.docker(&[&["run", "--rm", IMAGE], words].concat());
        assert!(run(&["--version"]).contains(env!("CARGO_PKG_VERSION")));
        assert!(run(&["status", "--help"]).contains("larder status"));

        // The entry point takes over only /data, and not a folder of the host that is the working
        // directory.
        let folder = tempfile::tempdir().expect("a folder");
        let owner = || folder.path().metadata().expect("the folder exists").uid();
        let before = owner();
        let volume = format!("{}:/project", folder.path().display());
        engine.docker(&[
            "run",
            "--rm",
            "--volume",
            &volume,
            "--workdir",
            "/project",
            IMAGE,
            "--version",
        ]);
        assert_eq!(owner(), before);

        let limited = [
            "--memory",
            "256m",
            "--env",
            "LARDER_MAXMEMORY=auto",
            "--cpus",
            "1",
            "--read-only",
            "--cap-drop",
            "ALL",
        ];
        let container = IsolatedContainer::start(engine, "limited", &limited);
        let sbom = engine
            .try_docker(&["cp", &format!("{}:/sbom.cdx.json", container.name), "-"])
            .stdout;
        assert!(
            sbom.contains("CycloneDX")
                && sbom.contains("pkg:cargo/rustls@")
                && sbom.contains("pkg:deb/debian/busybox-static@")
                && !sbom.contains("pkg:cargo/proptest@")
        );
        let logs = container.logs();
        assert!(
            logs.contains("may read and change all keys; set requirepass"),
            "{logs}"
        );
        assert!(
            logs.contains("threads=1 ") && logs.contains("maxmemory=166.40M"),
            "{logs}"
        );
        assert!(
            engine
                .try_docker(&["exec", &container.name, "/larder", "healthcheck"])
                .status
                .success()
        );
        assert_eq!(container.stop_with("TERM"), "0", "{}", container.logs());
        drop(container);

        let container = IsolatedContainer::start(engine, "two", &["--cpus", "2"]);
        assert!(
            !container.logs().contains("threads=1 "),
            "{}",
            container.logs()
        );
        let first_process = engine.docker(&["exec", &container.name, "cat", "/proc/1/status"]);
        for line in [
            "Uid:\t999\t999",
            "Gid:\t999\t999",
            "CapEff:\t0000000000000000",
        ] {
            assert!(first_process.contains(line), "{first_process}");
        }
        assert_eq!(container.stop_with("INT"), "0", "{}", container.logs());
    });
}
