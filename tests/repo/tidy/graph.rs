//! Circles of imports among the modules of a folder.
//!
//! A file and the folder of the same name count as one module. A file that only declares modules is
//! a mere folder, and its modules count one by one. Tests do not count.

use super::scan::{paths_from, test_items};
use super::{Source, assert_none, sources};
use std::collections::{BTreeMap, BTreeSet};

/// Largest circle in `src/command`: a spec contains a handler, which takes the context, which
/// refers to the session and the running command, which has a spec.
const COMMAND_CIRCLE_MAX: usize = 4;

/// For each module, the modules that it imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

#[test]
fn circles_in_src_command_are_small() {
    let large = |circle: &BTreeSet<String>| circle.len() > COMMAND_CIRCLE_MAX;
    assert_none(
        "circles of more than 4 modules:",
        shown(&sources(), "command", large),
    );
}

#[test]
fn cluster_node_and_persistence_have_no_circles() {
    let sources = sources();
    for name in ["cluster-node", "persistence"] {
        assert_none("circles of imports:", shown(&sources, name, |_| true));
    }
}

#[test]
fn circles_in_src_store_stay_within_a_folder() {
    assert_none(
        "circles of imports between folders:",
        shown(&sources(), "store", spans_folders),
    );
}

#[test]
fn violations_are_found() {
    let file = |path: &str, text: &str| Source::new(path, text);
    let files = [
        file(
            "src/store/lib.rs",
            "pub mod a;\npub mod index;\n#[cfg(test)]\nmod model;",
        ),
        file("src/store/a.rs", "use super::index::b::B;"),
        file(
            "src/store/index/mod.rs",
            "//! Index.\npub mod b;\npub mod c;",
        ),
        file(
            "src/store/index/b.rs",
            "use super::c::C;\n#[cfg(test)]\nmod tests { use crate::a::A; }",
        ),
        file("src/store/index/c.rs", "fn f() { super::b::f() }"),
        file(
            "src/store/index/c/part.rs",
            "use crate::index::{c::C as D, b};",
        ),
        file("src/store/tests.rs", "use crate::a::A;"),
    ];
    let circle = BTreeSet::from(["store::index::b".to_owned(), "store::index::c".to_owned()]);
    assert_eq!(circles(&graph(&files, "store")), [circle]);
    assert!(shown(&files, "store", spans_folders).is_empty());
    assert_eq!(shown(&files, "store", |_| true).len(), 1);
    let back = [
        &files[..],
        &[file("src/store/index/b/more.rs", "use crate::a::A;")],
    ]
    .concat();
    assert_eq!(
        shown(&back, "store", spans_folders),
        ["3 modules: store::a store::index::b store::index::c"]
    );
}

fn spans_folders(circle: &BTreeSet<String>) -> bool {
    let folders = circle
        .iter()
        .map(|module| module.rsplit_once("::").map(|(folder, _)| folder));
    folders.collect::<BTreeSet<_>>().len() > 1
}

fn shown(
    files: &[Source],
    folder: &str,
    is_fault: impl Fn(&BTreeSet<String>) -> bool,
) -> Vec<String> {
    let faults = circles(&graph(files, folder))
        .into_iter()
        .filter(|circle| is_fault(circle));
    let names = |circle: BTreeSet<String>| circle.into_iter().collect::<Vec<_>>().join(" ");
    faults
        .map(|circle| format!("{} modules: {}", circle.len(), names(circle)))
        .collect()
}

/// All maximal sets of modules that import each other, directly or not.
fn circles(graph: &Graph) -> Vec<BTreeSet<String>> {
    let reached: BTreeMap<&String, BTreeSet<&String>> = graph
        .keys()
        .map(|module| (module, reachable(graph, module)))
        .collect();
    let mut found = BTreeSet::new();
    for (module, others) in &reached {
        let circle = others.iter().filter(|other| {
            reached
                .get(*other)
                .is_some_and(|back| back.contains(module))
        });
        found.insert(
            circle
                .map(|other| (*other).clone())
                .collect::<BTreeSet<String>>(),
        );
    }
    found
        .into_iter()
        .filter(|circle| circle.len() > 1)
        .collect()
}

fn reachable<'a>(graph: &'a Graph, from: &str) -> BTreeSet<&'a String> {
    let mut found = BTreeSet::new();
    let mut open = vec![from];
    while let Some(module) = open.pop() {
        for used in graph.get(module).into_iter().flatten() {
            if found.insert(used) {
                open.push(used);
            }
        }
    }
    found
}

/// The imports among the modules of `src/FOLDER`.
fn graph(files: &[Source], folder: &str) -> Graph {
    let own = |module: &String| module.starts_with(&format!("{folder}::"));
    let files: BTreeMap<String, &Source> = files
        .iter()
        .filter_map(|file| Some((module_of(&file.path)?, file)))
        .collect();
    let tests: BTreeSet<String> = files
        .iter()
        .flat_map(|(module, file)| test_modules(module, file))
        .collect();
    let is_test = |module: &str| tests.iter().any(|test| is_within(module, test));
    let mut graph = Graph::new();
    for (module, file) in files
        .iter()
        .filter(|(module, _)| own(module) && !is_test(module))
    {
        let unit = unit_of(&files, folder, module);
        let mut code = file.code.clone();
        for item in test_items(&file.code) {
            code.replace_range(item.clone(), &" ".repeat(item.len()));
        }
        let used = paths_from(&code, &["crate::", "self::", "super::"]);
        let used = used
            .iter()
            .filter_map(|(_, path)| resolve(&files, module, path))
            .filter(own);
        let used = used
            .map(|other| unit_of(&files, folder, &other))
            .filter(|other| *other != unit);
        let used: Vec<String> = used.collect();
        graph.entry(unit).or_default().extend(used);
    }
    graph
}

/// `command::data::string` for `src/command/data/string/mod.rs`; `None` for files outside of `src`.
fn module_of(path: &str) -> Option<String> {
    let inside = path.strip_prefix("src/")?.strip_suffix(".rs")?;
    let folder = inside.strip_suffix("/mod").or(inside.strip_suffix("/lib"));
    Some(folder.unwrap_or(inside).replace('/', "::"))
}

fn is_within(module: &str, outer: &str) -> bool {
    module
        .strip_prefix(outer)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The modules that a file declares for tests only.
fn test_modules(module: &str, file: &Source) -> Vec<String> {
    let items = test_items(&file.code)
        .into_iter()
        .map(|item| &file.code[item]);
    let names = items.filter_map(|item| item.split_once("mod ")?.1.strip_suffix(';'));
    names
        .map(|name| format!("{module}::{}", name.trim()))
        .collect()
}

/// The outermost module around `module` that has code of its own.
fn unit_of(files: &BTreeMap<String, &Source>, folder: &str, module: &str) -> String {
    let mut unit = folder.to_owned();
    for part in module[folder.len()..].split("::").skip(1) {
        unit = format!("{unit}::{part}");
        if files
            .get(&unit)
            .is_none_or(|file| !only_declares(&file.code))
        {
            break;
        }
    }
    unit
}

/// Whether a file has only declarations of modules and imports.
fn only_declares(code: &str) -> bool {
    let mut statements = code
        .split(';')
        .map(str::trim)
        .filter(|statement| !statement.is_empty());
    statements.all(|statement| {
        let item = statement.rsplit(']').next().unwrap_or_default().trim();
        let item = item
            .strip_prefix("pub")
            .unwrap_or(item)
            .trim_start_matches("(super)")
            .trim_start_matches("(crate)");
        let item = item.trim_start();
        !item.contains("fn ") && (item.starts_with("mod ") || item.starts_with("use "))
    })
}

/// The module of `src` to which a path within `module` leads.
fn resolve(files: &BTreeMap<String, &Source>, module: &str, path: &str) -> Option<String> {
    let mut base = module.to_owned();
    let mut rest = path;
    if let Some(inside) = path.strip_prefix("crate::") {
        base = module.split("::").next()?.to_owned();
        rest = inside;
    }
    while let Some((first, behind)) = rest
        .split_once("::")
        .filter(|(first, _)| matches!(*first, "self" | "super"))
    {
        if first == "super" {
            base = base
                .rsplit_once("::")
                .map_or(String::new(), |(outer, _)| outer.to_owned());
        }
        rest = behind;
    }
    let mut full = if base.is_empty() {
        rest.to_owned()
    } else {
        format!("{base}::{rest}")
    };
    while !files.contains_key(&full) {
        full.truncate(full.rfind("::")?);
    }
    Some(full).filter(|found| found != module)
}
