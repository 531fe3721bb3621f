//! `.ci/lint` gives each new file to the linters of its language, and no older one. The linters
//! here are stand-ins, so that the test needs only git.

use super::paths::in_repository;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Makes a repository whose tag `base` has old files, and then adds new ones. Each linter prints
/// its name with each file that it gets, and fails if `FAILING` has its name and first argument.
const SETUP: &str = r#"
mkdir -p tools/venv/bin repository/{.ci,docker,tests}
for linter in ruff ty oxlint shellcheck; do
    cat >tools/venv/bin/$linter <<'END'
#!/bin/sh
for word; do if [ -f "$word" ]; then echo "${0##*/} $1: $word"; fi; done
[ "${0##*/} $1" != "$FAILING" ]
END
    chmod +x tools/venv/bin/$linter
done

cd repository
commit() { git add --all && git -c user.name=a -c user.email=a@example.com commit -qm "$1"; }
git init -q
cp "$LINT" .ci/lint
touch .oxlintrc.json .python-version
for name in old.py old.js old.sh moved.py replaced.sh; do echo "the old $name" >tests/$name; done
commit old
git tag base

git mv tests/moved.py docker/moved.py
git rm -q tests/replaced.sh
commit moved
echo rewritten | tee docker/moved.py tests/old.{py,js,sh} tests/replaced.sh tests/new.{py,mjs}
echo '#!/usr/bin/env python3' >docker/python
echo '#!/usr/bin/env node' >tests/node
echo '#!/usr/bin/env ruby' >tests/ruby
commit new
echo '#!/bin/sh -e' >'tests/not committed'
"#;

/// Runs a script in `folder`, without the user's settings of git.
fn bash(folder: &Path, script: &str) -> Output {
    Command::new("bash")
        .args(["-ec", script])
        .current_dir(folder)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").expect("a PATH"))
        .env("LINT", in_repository(".ci/lint"))
        .env("LARDER_TEST_TOOLS", folder.join("tools"))
        .output()
        .expect("bash runs")
}

fn set_up(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    // An earlier run may have left it.
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).expect("a folder");
    let output = bash(&folder, SETUP);
    assert!(output.status.success(), "{output:?}");
    folder
}

#[test]
fn only_new_files_are_linted() {
    let output = bash(&set_up("lint-files"), "repository/.ci/lint base");
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stdout);
    let mut linted: Vec<&str> = printed.lines().filter(|l| !l.starts_with("==")).collect();
    linted.sort_unstable();
    assert_eq!(
        linted,
        [
            "oxlint --deny-warnings: tests/new.mjs",
            "oxlint --deny-warnings: tests/node.js",
            "ruff check: docker/python",
            "ruff check: tests/new.py",
            "ruff format: docker/python",
            "ruff format: tests/new.py",
            "shellcheck --external-sources: tests/not committed",
            "shellcheck --external-sources: tests/replaced.sh",
            "ty check: docker/python",
        ]
    );
}

#[test]
fn each_linter_can_fail_the_run() {
    let folder = set_up("lint-failures");
    for linter in [
        "ruff check",
        "ruff format",
        "ty check",
        "oxlint --deny-warnings",
        "shellcheck --external-sources",
    ] {
        let script = format!("FAILING='{linter}' repository/.ci/lint base");
        assert_eq!(bash(&folder, &script).status.code(), Some(1), "{linter}");
    }
}

#[test]
fn a_shallow_clone_is_refused() {
    let output = bash(
        &set_up("lint-shallow"),
        r#"git clone -q --depth 1 "file://$PWD/repository" shallow
           shallow/.ci/lint "$(git -C repository rev-parse base)""#,
    );
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && printed.contains("git fetch --unshallow"),
        "{output:?}"
    );
}
