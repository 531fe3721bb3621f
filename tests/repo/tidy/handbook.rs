//! The handbook and the READMEs: their links have targets, and the files that they name exist.

use super::pages::{self, FRONT_PAGE, all_pages, code_spans, files, is_build, prose, read};
use super::paths::in_repository;
use std::fs;
use std::path::Path;

const ARCHITECTURE: &str = "docs/architecture.md";

/// The paths at which `cargo build` and `docker/build` leave the program.
const PROGRAMS: [&str; 3] = [
    "target/debug/larder",
    "target/release/larder",
    "target/aarch64-unknown-linux-gnu/release/larder",
];

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading
        .trim()
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| {
        if c == ' ' {
            '-'
        } else {
            c.to_ascii_lowercase()
        }
    })
    .collect()
}

/// Whether the target of a link exists: a file or folder, and the heading if the link names one.
fn has_target(page: &str, link: &str) -> bool {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let folder = Path::new(page).parent().unwrap_or(Path::new(""));
    let target = if file.is_empty() {
        in_repository(page)
    } else {
        in_repository("").join(folder).join(file)
    };
    if heading.is_empty() {
        return target.exists();
    }
    let Ok(text) = fs::read_to_string(&target) else {
        return false;
    };
    let headings = prose(&text);
    headings
        .lines()
        .filter(|line| line.starts_with('#'))
        .any(|line| anchor(line.trim_matches('#')) == heading)
}

#[test]
fn links_have_targets() {
    let mut dead = Vec::new();
    let mut checked = 0;
    for page in all_pages() {
        let text = prose(&read(&page));
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.starts_with("http")) {
            checked += 1;
            if !has_target(&page, link) {
                dead.push(format!("{page}: {link}"));
            }
        }
    }
    assert!(
        checked > 20 && dead.is_empty(),
        "{checked} links, without a target: {dead:#?}"
    );
    assert!(!has_target(FRONT_PAGE, "no/such/file") && !has_target(FRONT_PAGE, "#no-such-heading"));
}

/// Without its header row, a table is rendered as one paragraph.
#[test]
fn tables_have_headers() {
    for page in all_pages() {
        let text = read(&page);
        for (above, line) in text.lines().zip(text.lines().skip(1)) {
            assert!(
                !line.starts_with("|---") || above.starts_with('|'),
                "{page}: a table has no header"
            );
        }
    }
}

#[test]
fn the_map_of_the_sources_names_paths_that_exist() {
    let mut paths = code_spans(&read(ARCHITECTURE));
    paths.retain(|span| span.contains('/'));
    let dead: Vec<&String> = paths
        .iter()
        .filter(|name| !in_repository(name).exists())
        .collect();
    assert!(
        paths.len() > 50 && dead.is_empty(),
        "{} paths, missing: {dead:#?}",
        paths.len()
    );
}

/// The folders of `src` that are crates.
fn crates() -> Vec<String> {
    let manifests = files("src", "/Cargo.toml");
    let folders = manifests
        .iter()
        .filter_map(|file| file.strip_prefix("src/")?.strip_suffix("/Cargo.toml"));
    folders
        .filter(|folder| !folder.contains('/'))
        .map(str::to_owned)
        .collect()
}

/// The row of a crate in the picture of the architecture, from the top. The text behind a bar is a
/// caption.
fn row_of(picture: &str, name: &str) -> usize {
    let has_name = |line: &str| {
        line.split(' ')
            .take_while(|word| *word != "|")
            .any(|word| word == name)
    };
    picture
        .lines()
        .position(has_name)
        .unwrap_or_else(|| panic!("{ARCHITECTURE}: the picture lacks {name}"))
}

#[test]
fn the_architecture_shows_each_crate_above_those_that_it_uses() {
    let text = read(ARCHITECTURE);
    let picture = pages::blocks(&text, "text")[0];
    let names = crates();
    assert!(names.len() > 10, "{names:?}");
    for name in &names {
        assert!(
            text.contains(&format!("\n| `src/{name}` |")),
            "{ARCHITECTURE}: the table lacks {name}"
        );
        let row = row_of(picture, name);
        let manifest = read(&format!("src/{name}/Cargo.toml"));
        for used in &names {
            let package = format!("larder-{used}");
            if manifest
                .lines()
                .any(|line| line.split(['.', ' ']).next() == Some(package.as_str()))
            {
                assert!(
                    row < row_of(picture, used),
                    "{ARCHITECTURE}: {name} uses {used}"
                );
            }
        }
    }
}

/// The files, test programs, variables and filters in a line that do not exist.
fn missing(line: &str, sources: &str) -> Vec<String> {
    let line = line.split(" #").next().unwrap_or_default();
    let exists = |word: &&str| match word.split_once('=') {
        Some((variable, _)) => sources.contains(variable),
        None if word.starts_with("target/") => {
            !word.ends_with("/larder") || PROGRAMS.contains(word)
        }
        None if word.contains('/') => in_repository(word).exists(),
        // A filter for a module ends with two colons.
        None => sources.contains(word.trim_end_matches("::")),
    };
    let is_named = |word: &&str| !word.starts_with('-') && word.parse::<u32>().is_err();
    let words = line
        .split_whitespace()
        .filter(|word| !matches!(*word, "cargo" | "python3"));
    words
        .filter(is_named)
        .filter(|word| !exists(word))
        .map(str::to_owned)
        .collect()
}

#[test]
fn names_in_builds_exist() {
    let tests = files("tests", ".rs")
        .into_iter()
        .filter(|file| !file.starts_with("tests/repo/tidy/"));
    let others = [
        "Cargo.toml",
        "tests/Cargo.toml",
        "tests/repo/tidy/Cargo.toml",
        "tests/bench/all",
        "tests/run",
    ];
    let named = tests.chain(others.map(str::to_owned));
    let sources: String = named
        .map(|file| format!("{file}\n{}", read(&file)))
        .collect();
    let mut wrong = Vec::new();
    for page in all_pages() {
        let text = read(&page);
        for line in pages::shell_blocks(&text)
            .into_iter()
            .filter(|block| is_build(block))
            .flat_map(str::lines)
        {
            let missing = missing(line, &sources);
            wrong.extend(
                missing
                    .into_iter()
                    .map(|name| format!("{page}: {line}: no {name}")),
            );
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(
        missing(
            "LARDER_NO=1 cargo test --test no_such tests/no target/no/larder",
            &sources
        )
        .len(),
        4
    );
}
