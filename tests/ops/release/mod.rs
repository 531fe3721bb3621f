//! The files of a release: `docker/release`, the Debian package with its unit, and the workflows.
//!
//! [`guides`] installs them as the guides say. The script `arm64` in this folder tests the binary
//! for ARM64.

mod debian;
mod guides;

use std::path::Path;
use std::process::Command;
use support::docker::{build_with, static_program, with_engine};
use support::pages;
use support::paths::in_repository;
use support::tool;
use tempfile::TempDir;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The architecture of the program under test, by Debian's name.
const ARCH: &str = if cfg!(target_arch = "aarch64") {
    "arm64"
} else {
    "amd64"
};
/// Highest exposure that `systemd-analyze security` may find, of 100.
const EXPOSURE_MAX: u32 = 20;

fn bash(folder: &Path, script: &str) -> Command {
    let mut command = Command::new("bash");
    command
        .args(["-eo", "pipefail", "-c", script])
        .current_dir(folder);
    command
}

/// Runs a command, which must succeed. Returns its standard output.
#[track_caller]
fn output_of(command: &mut Command) -> String {
    let finished = tool::run(command, b"");
    assert!(finished.status.success(), "{command:?}: {}", finished.all());
    finished.stdout
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in\n{text}");
    }
}

/// A folder with the package and the archive of a static program.
fn build_packages(program: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let mut build = Command::new(in_repository("docker/package/build"));
    build.args(["--of", program, "--into"]).arg(folder.path());
    // Compression would take most of the test's time.
    build_with(build.env("DPKG_DEB_COMPRESSOR_TYPE", "none"));
    folder
}

/// A new repository with a copy of these files in one commit.
fn repository_with(files: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let script = format!(
        r#"(cd "$SOURCE" && tar --create --exclude target {files}) | tar --extract --no-same-owner
        git init --quiet
        git config user.name test && git config user.email test@example.org
        git config commit.gpgsign false && git config tag.gpgsign false
        git add . && git commit --quiet --message first"#
    );
    output_of(bash(folder.path(), &script).env("SOURCE", in_repository("")));
    folder
}

#[test]
#[ignore = "nightly"]
fn the_package_is_complete_and_its_unit_is_hardened() {
    if !tool::is_installed("dpkg-deb", &["--version"])
        || !tool::is_installed("systemd-analyze", &["--version"])
    {
        return;
    }
    let Some(program) = static_program() else {
        return;
    };
    let folder = build_packages(&program);
    let run = |script: &str| output_of(&mut bash(folder.path(), script));
    let shared = [
        "bin/larder\n",
        "share/man/man1/larder.1.gz",
        "share/bash-completion/completions/larder",
        "share/zsh/vendor-completions/_larder",
        "share/fish/vendor_completions.d/larder.fish",
        "share/doc/larder/licences.txt.gz",
        "share/doc/larder/sbom.cdx.json",
    ];
    assert_contains(&run("tar --list --file *.tar.gz"), &shared);
    assert_contains(
        &run("dpkg-deb --raw-extract *.deb root && find root/usr -size +0"),
        &shared,
    );
    assert_eq!(
        run("cat root/DEBIAN/conffiles"),
        "/etc/larder/larder.toml\n"
    );
    assert_contains(
        &run("zcat root/usr/share/doc/larder/licences.txt.gz"),
        &["==> rustls-", "jemalloc/COPYING"],
    );

    let config = run("root/usr/bin/larder root/etc/larder/larder.toml --print-config");
    assert_contains(
        &config,
        &["\ndir = \"/var/lib/larder\"", "bind = [\"127.0.0.1\""],
    );
    // The examples in the comments are valid, too. Their files with secrets do not exist here.
    run("sed 's/^#\\([a-z]\\)/\\1/; s|/etc/larder/[a-z-]*\"|secret\"|' root/etc/larder/larder.toml >all.toml
        echo 0123456789abcdef0123456789abcdef >secret
        root/usr/bin/larder --check-config all.toml");

    // systemd looks for the program, and only warns of an unknown setting.
    let warnings = run(
        "sed \"s|=/usr/bin/|=$PWD/root/usr/bin/|\" root/lib/systemd/system/larder.service >larder.service
        systemd-analyze verify --man=no ./larder.service 2>&1",
    );
    assert!(!warnings.contains("larder.service"), "{warnings}");
    run(&format!(
        "systemd-analyze security --offline=true --threshold={EXPOSURE_MAX} ./larder.service"
    ));
}

#[test]
fn a_release_needs_the_clean_commit_of_its_tag() {
    let repository = repository_with("Cargo.toml docker/release docs");
    let assert_refused = |script: &str, reason: &str| {
        let finished = tool::run(
            bash(repository.path(), script).env("TAG", format!("v{VERSION}")),
            b"",
        );
        assert!(
            !finished.status.success() && finished.stderr.contains(reason),
            "{script}: {}",
            finished.all()
        );
    };
    assert_refused("docker/release", "the tag is missing");
    assert_refused("docker/release $TAG", "there is no tag");
    assert_refused(
        "git tag v0.0.1 && docker/release v0.0.1",
        "but Cargo.toml has the version",
    );
    assert_refused(
        "git tag $TAG && touch new && docker/release $TAG",
        "the working tree has changes",
    );
    assert_refused(
        "rm new && DOCKER_HOST=unix:///none docker/release $TAG",
        "no Docker engine answers",
    );
    assert_refused(
        ": >docs/CHANGELOG.md && git commit -qam second && docker/release $TAG",
        "another commit",
    );
    assert_refused(
        "git tag --force $TAG && docker/release $TAG",
        "has no section",
    );
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn a_release_has_all_its_files() {
    with_engine(|engine| {
        let repository =
            repository_with("Cargo.* LICENSE .cargo .github .gitignore docker docs src tests");
        let script = format!(
            "git tag v{VERSION}
            docker/release v{VERSION} --arch {ARCH} --of {ARCH}=\"$LARDER_TEST_STATIC\"
            cd target/release-{VERSION}
            sha256sum --check SHA256SUMS
            docker image rm larder:{VERSION}-{ARCH}
            docker load --input larder-{VERSION}-image-{ARCH}.tar.gz
            docker run --rm larder:{VERSION}-{ARCH} --version
            docker image rm larder:{VERSION}-{ARCH}"
        );
        let mut command = engine.at(bash(repository.path(), &script));
        // The copy takes the tools of this repository, because the engine's namespace may have no
        // network.
        if std::env::var_os("LARDER_TEST_TOOLS").is_none() {
            command.env("LARDER_TEST_TOOLS", in_repository("target"));
        }
        let printed = build_with(command.env_remove("CARGO_TARGET_DIR")).stdout;
        assert_eq!(printed.matches(": OK\n").count(), 4, "{printed}");
        assert_contains(&printed, &[&format!("build=0 larder {VERSION}")]);
    });
}

#[test]
fn workflows_and_scripts_pass_their_linters() {
    if !tool::is_installed("actionlint", &["-version"])
        || !tool::is_installed("shellcheck", &["--version"])
    {
        return;
    }
    let workflows = pages::files(".github/workflows", ".yml");
    assert!(!workflows.is_empty());
    output_of(
        Command::new("actionlint")
            .args(workflows)
            .current_dir(in_repository("")),
    );
    let scripts = ".cargo/check-tools .ci/run docker/{build,outline,release} docker/image/{bash,*.sh} docker/package/{build,p*} tests/{run,last-release,ops/release/arm64}";
    output_of(&mut bash(
        &in_repository(""),
        &format!("shellcheck {scripts}"),
    ));
}
