//! A module uses lower layers only, as `src/lib.rs` draws them.

use super::graph::module_of;
use super::scan::{paths_from, test_items};
use super::{Source, assert_none, sources};

/// Modules by their path in `src`, each with its layer among the modules of the same folder. Every top-level module is
/// listed. Within another folder, either all modules are listed or none.
const LAYERS: &[(&str, u8)] = &[
    ("main", 7),
    ("app", 6),
    ("cli", 6),
    ("server", 5),
    ("peer", 5),
    ("persistence", 5),
    ("persistence/jobs", 3),
    ("persistence/restart", 4),
    ("persistence/upgrade", 2),
    ("persistence/redis", 2),
    ("persistence/redis/append_only", 1),
    ("persistence/redis/follow", 0),
    ("persistence/redis/serve", 0),
    ("persistence/file", 1),
    ("persistence/load", 1),
    ("persistence/save", 0),
    ("command", 4),
    ("hub", 3),
    ("cluster", 2),
    ("rdb", 2),
    ("script", 2),
    ("client", 2),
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
    let save = "use crate::persistence::save::SaveOptions;";
    assert_eq!(count("src/persistence/redis/follow/local.rs", save), 0);
    assert_eq!(count("src/app/mod.rs", "use crate::persistence::jobs::JobRunner;"), 0);
    assert_eq!(
        count("src/persistence/load.rs", "use crate::persistence::redis::serve;"),
        1,
        "within a folder"
    );
    assert_eq!(count("src/persistence/load.rs", "use super::jobs::JobRunner;"), 1, "a relative path");
    assert_eq!(count("src/persistence/redis/serve.rs", "use super::follow::local;"), 1, "two folders down");
    assert_eq!(count("src/persistence/nowhere.rs", ""), 1, "an unknown module in a folder with layers");
}

fn faults(source: &Source) -> Vec<String> {
    let Some(module) = module_of(&source.path).filter(|module| module != "lib") else {
        return Vec::new();
    };
    let own: Vec<&str> = module.split("::").collect();
    for depth in 0..own.len() {
        if has_layers(&own[..depth]) && layer_of(&own[..=depth]).is_none() {
            return vec![format!("{}: the module has no layer in tests/repo/tidy/layers.rs", source.path)];
        }
    }
    // The binary sees the library by its name. Elsewhere, `larder` is an ordinary module.
    let own_crate = if module == "main" { "larder" } else { "crate" };
    let mut found = Vec::new();
    for (line, path) in paths_from(&source.code, &["crate::", "larder::", "super::"]) {
        let parts: Vec<&str> = path.split("::").collect();
        let steps_up = parts.iter().take_while(|part| **part == "super").count();
        let used = if parts[0] == own_crate {
            parts[1..].to_vec()
        } else if steps_up > 0 && !is_in_test(source, line) {
            [&own[..own.len().saturating_sub(steps_up)], &parts[steps_up..]].concat()
        } else {
            continue;
        };
        if !may_use(&own, &used) {
            found.push(format!("{}:{line} {module} uses {path}", source.path));
        }
    }
    found
}

/// Compares two modules in the folder in which their paths part.
fn may_use(own: &[&str], used: &[&str]) -> bool {
    let Some(depth) = own.iter().zip(used).position(|(own, used)| own != used) else {
        return true;
    };
    if !has_layers(&own[..depth]) {
        return true;
    }
    layer_of(&used[..=depth]).is_some_and(|below| Some(below) < layer_of(&own[..=depth]))
}

/// Whether a line is in a test module, where `super` is the file's own module.
fn is_in_test(source: &Source, line: usize) -> bool {
    let at: usize = source.code.split_inclusive('\n').take(line - 1).map(str::len).sum();
    test_items(&source.code).iter().any(|item| item.contains(&at))
}

fn has_layers(folder: &[&str]) -> bool {
    let prefix = format!("{}/", folder.join("/"));
    folder.is_empty() || LAYERS.iter().any(|(path, _)| path.starts_with(&prefix))
}

fn layer_of(module: &[&str]) -> Option<u8> {
    let wanted = module.join("/");
    LAYERS.iter().find(|(path, _)| *path == wanted).map(|(_, layer)| *layer)
}
