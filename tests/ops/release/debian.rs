//! Hosts with a fresh Debian, each with its own systemd and its own address. They need root, and
//! Debian's mirror.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use support::docker::build_with;
use support::namespaces::{self, Network};
use support::server::wait_until;
use support::tool::{self, Finished};

/// The folder of a host that stands for the repository. Its `target/packages` has the packages.
pub const REPOSITORY: &str = "/srv/larder";

/// Boots the root $2 as the machine $1, with the mount $3 and the host name $4. Changes of its
/// files stay in memory. Each systemd needs a control group of its own, in version 2 or in the two
/// hierarchies that version 1 has for it.
const BOOT: &str = r#"
for hierarchy in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/systemd; do
    if [ -e $hierarchy/cgroup.procs ]; then mkdir "$hierarchy/$1" && echo $$ >"$hierarchy/$1/cgroup.procs"; fi
done
SYSTEMD_NSPAWN_LOCK=0 exec unshare --mount systemd-nspawn --boot --quiet --register=no --keep-unit --console=passive \
    --machine "$1" --hostname "$4" --directory "$2" --volatile=overlay --bind-ro "$3"
"#;

/// Whether this machine can run such hosts. If not, the test is skipped.
pub fn is_possible() -> bool {
    tool::is_installed("mmdebstrap", &["--version"])
        && tool::is_installed("systemd-nspawn", &["--version"])
        && namespaces::are_possible()
}

/// The files of a minimal Debian with systemd. They are installed once, and kept in cargo's target
/// folder.
pub fn root() -> PathBuf {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian");
    if !root.exists() {
        let partial = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
        let mut install = Command::new("mmdebstrap");
        install.args([
            "--variant=minbase",
            "--include=systemd-sysv,dbus,sudo,openssl",
        ]);
        // The installer copies the name of this machine.
        install.args([r#"--customize-hook=rm "$1/etc/hostname""#, "bookworm"]);
        build_with(install.arg(partial.path().join("root")));
        fs::rename(partial.path().join("root"), &root).expect("a new name");
    }
    root
}

/// A running host. Dropping it powers it off.
pub struct Host {
    machine: String,
    nspawn: Child,
    /// The process id of its systemd.
    init: String,
}

impl Host {
    pub fn boot(network: &Network, place: usize, packages: &Path) -> Host {
        let machine = format!("larder-test-{}-{place}", std::process::id());
        let mount = format!("{}:{REPOSITORY}/target/packages", packages.display());
        let mut command = network.command(place, "sh");
        command
            .args(["-ec", BOOT, "boot", &machine])
            .arg(root())
            .args([mount, format!("cache-{}", place + 1)]);
        let nspawn = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .expect("a shell");
        let mut host = Host {
            machine,
            nspawn,
            init: String::new(),
        };
        let parent = host.nspawn.id().to_string();
        wait_until("systemd has booted", || {
            let found = tool::run(
                Command::new("pgrep").args(["--parent", &parent, "--exact", "systemd"]),
                b"",
            );
            host.init = found.stdout.trim().to_owned();
            // "degraded" is enough: some of Debian's units may fail in a container.
            let state = host.try_run("/", "systemctl is-system-running").stdout;
            matches!(state.trim(), "running" | "degraded")
        });
        host
    }

    fn try_run(&self, folder: &str, script: &str) -> Finished {
        let mut command = Command::new("nsenter");
        command.args([
            "--all",
            "--target",
            &self.init,
            "env",
            "--ignore-environment",
            "--chdir",
            folder,
        ]);
        command.args([
            "PATH=/usr/local/bin:/usr/bin:/usr/sbin",
            "bash",
            "-exo",
            "pipefail",
            "-c",
            script,
        ]);
        tool::run(&mut command, b"")
    }

    /// Runs a script as root in a folder of the host. It must succeed. Returns its standard output.
    #[track_caller]
    pub fn run(&self, folder: &str, script: &str) -> String {
        let finished = self.try_run(folder, script);
        let journal = || {
            self.try_run("/", "journalctl --unit larder --no-pager")
                .stdout
        };
        assert!(
            finished.status.success(),
            "{}\n{}",
            finished.all(),
            journal()
        );
        // For updates of the output in the guides.
        println!("$ {script}\n{}", finished.stdout);
        finished.stdout
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // systemd-nspawn powers its host off at SIGTERM. Both calls fail only if it has ended
        // already.
        let _ = Command::new("kill")
            .arg(self.nspawn.id().to_string())
            .status();
        let _ = self.nspawn.wait();
        let groups = format!("*/{}*", self.machine);
        let _ = Command::new("find")
            .args(["/sys/fs/cgroup", "-type", "d", "-path", &groups, "-delete"])
            .output();
    }
}
