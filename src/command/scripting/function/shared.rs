//! The libraries of a cluster, which are [agreed settings](crate::agreed). An entry has the source
//! code and the functions, so that a node installs it without running Lua.
//!
//! Cluster clients send FUNCTION LOAD, DELETE and RESTORE to every primary, because Redis's nodes
//! do not share libraries. All but the first node then find the work done. So the first such
//! command on the client port succeeds if another node has made exactly this change. Gateways get
//! each command once, and make no exception.

use std::collections::HashSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tracing::error;

use crate::agreed::{self, Entries, LIBRARIES};
use crate::core::context::Cx;
use crate::scripting::function::dump::describe_all;
use crate::scripting::function::manage::{LIBRARY_NOT_FOUND, conflict_error};
use larder_cluster_rules::slot_table::settings::AgreedSettings;
use larder_hub::Hub;
use larder_hub::scripting::functions::{Function, Library, LibraryError, RestorePolicy};
use larder_resp::error::Error;
use larder_script::functions::header;

/// A library in the slot table.
#[derive(Serialize, Deserialize)]
pub struct StoredLibrary {
    source: Box<[u8]>,
    functions: Vec<Function>,
}

/// Takes over the libraries of a new slot table. Unchanged ones keep their id, so that no worker
/// loads them again.
pub fn install(hub: &Hub, agreed: &AgreedSettings) {
    let functions = &hub.scripting.functions;
    let before = functions.current();
    let mut libraries = Vec::new();
    for (name, value) in &agreed.entries {
        let Ok(StoredLibrary {
            source,
            functions: registered,
        }) = postcard::from_bytes(value)
        else {
            error!("this node lacks the function library {name}, because it cannot decode it");
            continue;
        };

        let known = before
            .get(name)
            .filter(|known| known.source == source && known.functions == registered);
        libraries.push(known.cloned().unwrap_or_else(|| {
            functions.foreign_changes.insert(name);
            let id = functions.next_library_id();
            Arc::new(Library {
                id,
                name: name.clone(),
                source,
                functions: registered,
            })
        }));
    }

    for deleted in before
        .iter()
        .filter(|library| !agreed.entries.contains_key(&library.name))
    {
        functions.foreign_changes.insert(&deleted.name);
    }

    if let Err(conflict) = functions.add(&libraries, RestorePolicy::Flush) {
        error!(
            "this node keeps its function libraries: {}",
            conflict_error(conflict, true)
        );
    }
}

/// Adds libraries to the cluster, all or none. `quotes` is that of [`conflict_error`].
///
/// # Errors
/// A library fails to load or is in conflict with another, or the cluster cannot change.
pub fn add(
    cx: &mut Cx<'_>,
    sources: &[Vec<u8>],
    policy: RestorePolicy,
    quotes: bool,
) -> Result<(), Error> {
    let plan = |cx: &mut Cx<'_>| {
        let libraries: Vec<_> = describe_all(cx, sources)?
            .into_iter()
            .map(Arc::new)
            .collect();
        plan_addition(cx, &libraries, policy).map_err(|conflict| conflict_error(conflict, quotes))
    };
    agreed::change(cx, LIBRARIES, plan)?;

    let names: Vec<String> = sources
        .iter()
        .filter_map(|source| Some(header::parse(source).ok()?.name))
        .collect();
    let is_covered =
        |name: &str| policy == RestorePolicy::Flush || names.iter().any(|own| own == name);
    cx.hub
        .scripting
        .functions
        .foreign_changes
        .forget(is_covered);
    Ok(())
}

/// Deletes a library of the cluster.
///
/// # Errors
/// There is no such library, or the cluster cannot change.
pub(crate) fn delete(cx: &mut Cx<'_>, name: &[u8]) -> Result<(), Error> {
    let name = std::str::from_utf8(name).map_err(|_| LIBRARY_NOT_FOUND)?;
    let plan = |cx: &mut Cx<'_>| {
        // The table also has the libraries that this node cannot decode.
        let exists = cx
            .hub
            .cluster
            .router
            .view()
            .table
            .settings_of(LIBRARIES)
            .entries
            .contains_key(name);
        if exists || may_repeat(cx, name) {
            Ok(vec![(name.to_owned(), None)])
        } else {
            Err(LIBRARY_NOT_FOUND)
        }
    };

    agreed::change(cx, LIBRARIES, plan)?;

    cx.hub
        .scripting
        .functions
        .foreign_changes
        .forget(|other| other == name);
    Ok(())
}

/// Whether the client may repeat the last change of a library without an error; see the module.
fn may_repeat(cx: &Cx<'_>, name: &str) -> bool {
    !cx.session.via_gateway() && cx.hub.scripting.functions.foreign_changes.contains(name)
}

fn plan_addition(
    cx: &Cx<'_>,
    libraries: &[Arc<Library>],
    policy: RestorePolicy,
) -> Result<Entries, LibraryError> {
    let current = cx.hub.scripting.functions.current();
    let is_repeated = |library: &Arc<Library>| {
        current
            .get(&library.name)
            .is_some_and(|known| known.source == library.source)
            && may_repeat(cx, &library.name)
    };
    let mut new = libraries.to_vec();
    new.retain(|library| policy != RestorePolicy::Append || !is_repeated(library));
    current.check(&new, policy)?;

    let mut entries: Entries = new
        .iter()
        .map(|library| (library.name.clone(), Some(encode(library))))
        .collect();
    if policy == RestorePolicy::Flush {
        let view = cx.hub.cluster.router.view();
        let names = view.table.settings_of(LIBRARIES).entries.keys();
        let kept: HashSet<&String> = new.iter().map(|library| &library.name).collect();
        entries.extend(
            names
                .filter(|name| !kept.contains(name))
                .map(|name| (name.clone(), None)),
        );
    }
    Ok(entries)
}

fn encode(library: &Library) -> Arc<[u8]> {
    let stored = StoredLibrary {
        source: library.source.clone(),
        functions: library.functions.clone(),
    };
    // Encoding into a vector cannot fail.
    postcard::to_vec(&stored).unwrap_or_default().into()
}
