//! A module uses lower layers only.

use super::scan::paths;
use super::{Source, assert_none, sources};

/// Every top-level module of `src` with its layer.
const LAYERS: &[(&str, u8)] = &[
    ("main", 7),
    ("app", 6),
    ("cli", 6),
    ("server", 5),
    ("peer", 5),
    ("persistence", 5),
    ("import", 5),
    ("command", 4),
    ("hub", 3),
    ("cluster", 2),
    ("dump", 2),
    ("script", 2),
    ("snapshot", 2),
    ("remote", 2),
    ("resp", 1),
    ("store", 1),
    ("config", 1),
    ("metrics", 1),
    ("base", 0),
    ("build", 0),
];

#[test]
fn modules_use_lower_layers_only() {
    let found = sources().iter().flat_map(faults).collect();
    assert_none("modules that use a higher layer or their own one:", found);
}

#[test]
fn violations_are_found() {
    let count = |path: &str, text: &str| faults(&Source::new(path, text)).len();
    assert_eq!(count("src/store/table.rs", "use crate::base::slot::Slot;"), 0);
    assert_eq!(count("src/store/table.rs", "use crate::store::entry::Entry;"), 0);
    assert_eq!(count("src/store/table.rs", "use crate::resp::reply::Reply;"), 1, "the same layer");
    assert_eq!(count("src/store/table.rs", "fn f() { crate::hub::x() }"), 1, "a higher layer");
    assert_eq!(count("src/resp/a.rs", "use crate::{base::num, server::{a, b}};"), 2, "a group");
    assert_eq!(count("src/resp/a.rs", "// crate::server\nlet a = \"crate::server\";"), 0);
    assert_eq!(count("src/main.rs", "use larder::nowhere::a;"), 1, "the library's name");
    assert_eq!(count("src/nowhere/a.rs", ""), 1, "an unknown module");
}

fn faults(source: &Source) -> Vec<String> {
    let Some(inside) = source.path.strip_prefix("src/") else {
        return Vec::new();
    };
    let module = inside.split(['/', '.']).next().unwrap_or_default();
    if module == "lib" {
        return Vec::new();
    }
    let Some(layer) = layer_of(module) else {
        return vec![format!("{}: module {module} has no layer in tests/repo/tidy/layers.rs", source.path)];
    };
    // The binary sees the library by its name. Elsewhere, `larder` is an ordinary module.
    let own_crate = if module == "main" { "larder" } else { "crate" };
    let mut found = Vec::new();
    for (line, path) in paths(&source.code) {
        let mut parts = path.split("::");
        if parts.next() != Some(own_crate) {
            continue;
        }
        let used = parts.next().unwrap_or_default();
        if used != module && layer_of(used).is_none_or(|below| below >= layer) {
            found.push(format!("{}:{line} {module} uses {path}", source.path));
        }
    }
    found
}

fn layer_of(module: &str) -> Option<u8> {
    LAYERS.iter().find(|(name, _)| *name == module).map(|(_, layer)| *layer)
}
