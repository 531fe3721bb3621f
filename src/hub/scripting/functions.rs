//! Function libraries of this node: FUNCTION LOAD adds them, and FCALL finds functions by name.
//!
//! Only the source code is shared. Each thread loads a library into its own interpreter when it
//! first needs it. A library's unique id shows whether the loaded one is current. Readers see the
//! set before or after a change. A change copies the set only while a reader holds it, so readers
//! do not keep it.
//!
//! All libraries take at most [`LIBRARIES_MAX_BYTES`]. The lock is a leaf, held while the set
//! changes.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use ahash::RandomState;
use serde::{Deserialize, Serialize};

use larder_base::lock::Mutex;
use larder_script::functions::flags::ScriptFlags;

/// Total size of all function libraries.
const LIBRARIES_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Estimated memory of a library or function without its texts.
const ENTRY_BYTES: usize = 128;
/// Number of library names that [`ForeignChanges`] remembers.
const FOREIGN_CHANGES_MAX: usize = 1024;

/// A registered function, without its code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    pub name: String,
    /// The description given by its author.
    pub description: Option<Vec<u8>>,
    pub flags: ScriptFlags,
}

/// Functions that one FUNCTION LOAD has registered; replaced or deleted together.
#[derive(Debug, PartialEq, Eq)]
pub struct Library {
    /// Unique, even among former libraries of the same name.
    pub id: u64,
    pub name: String,
    /// Source code, including the first line with the name.
    pub source: Box<[u8]>,
    pub functions: Vec<Function>,
}

impl Library {
    fn bytes(&self) -> usize {
        let functions = self.functions.iter().map(|function| {
            ENTRY_BYTES
                + 2 * function.name.len()
                + function.description.as_ref().map_or(0, Vec::len)
        });
        ENTRY_BYTES + self.name.len() + self.source.len() + functions.sum::<usize>()
    }
}

/// Reason why libraries were rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LibraryError {
    /// A library with this name exists.
    Library(String),
    /// Another library has a function with this name.
    Function(String),
    /// The total size would exceed [`LIBRARIES_MAX_BYTES`].
    TooLarge,
}

/// Treatment of the existing libraries by FUNCTION RESTORE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePolicy {
    Flush,
    /// Keeps them; a name conflict is an error.
    Append,
    /// Replaces those with the same names.
    Replace,
}

/// The set of all libraries.
#[derive(Clone, Debug, Default)]
pub struct LibrarySet {
    by_name: BTreeMap<String, Arc<Library>>,
    /// Library and index in it, by the function's name in lower case.
    functions: HashMap<String, (Arc<Library>, usize), RandomState>,
    bytes: usize,
}

impl LibrarySet {
    /// The library with the function of this name, ignoring case, and the function's index in it.
    pub fn find(&self, name: &[u8]) -> Option<(&Arc<Library>, usize)> {
        let name = std::str::from_utf8(name).ok()?;
        let found = match self.functions.get(name) {
            Some(found) => found,
            None => self.functions.get(&name.to_ascii_lowercase())?,
        };
        Some((&found.0, found.1))
    }

    /// All libraries, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.by_name.values()
    }

    /// Number of libraries.
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there are no libraries.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Number of functions in all libraries.
    pub fn functions(&self) -> usize {
        self.functions.len()
    }

    /// Estimated memory of all libraries.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a library with this name exists.
    pub fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// The library with this name.
    pub fn get(&self, name: &str) -> Option<&Arc<Library>> {
        self.by_name.get(name)
    }

    /// Checks whether libraries can be added. The time depends only on these, and on those that
    /// they replace.
    ///
    /// # Errors
    /// See [`LibraryError`].
    pub fn check(
        &self,
        libraries: &[Arc<Library>],
        policy: RestorePolicy,
    ) -> Result<(), LibraryError> {
        let empty = Self::default();
        let kept = if policy == RestorePolicy::Flush {
            &empty
        } else {
            self
        };

        let mut bytes = kept.bytes;
        let mut replaced = HashSet::new();
        for old in libraries
            .iter()
            .filter_map(|library| kept.get(&library.name))
        {
            if policy == RestorePolicy::Append {
                return Err(LibraryError::Library(old.name.clone()));
            }
            if replaced.insert(old.id) {
                bytes -= old.bytes();
            }
        }

        let mut names = HashSet::new();
        for library in libraries {
            bytes += library.bytes();
            if bytes > LIBRARIES_MAX_BYTES {
                return Err(LibraryError::TooLarge);
            }

            for function in &library.functions {
                let name = function.name.to_ascii_lowercase();
                let is_taken = kept
                    .functions
                    .get(&name)
                    .is_some_and(|(other, _)| !replaced.contains(&other.id));
                if is_taken || !names.insert(name) {
                    return Err(LibraryError::Function(function.name.clone()));
                }
            }
        }
        Ok(())
    }

    fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.by_name.remove(name) else {
            return false;
        };
        for function in &library.functions {
            self.functions.remove(&function.name.to_ascii_lowercase());
        }
        self.bytes -= library.bytes();
        true
    }

    /// Adds a library that has passed [`Self::check`].
    fn insert(&mut self, library: &Arc<Library>) {
        for (at, function) in library.functions.iter().enumerate() {
            self.functions.insert(
                function.name.to_ascii_lowercase(),
                (Arc::clone(library), at),
            );
        }
        self.bytes += library.bytes();
        self.by_name
            .insert(library.name.clone(), Arc::clone(library));
    }
}

/// Names of the libraries that have changed in the cluster, but not by a command at this node. The
/// oldest are forgotten.
#[derive(Default)]
pub struct ForeignChanges(Mutex<VecDeque<String>>);

impl ForeignChanges {
    /// Remembers that a library was added, replaced or deleted.
    pub fn insert(&self, name: &str) {
        let mut names = self.0.lock();
        names.retain(|other| other != name);
        if names.len() == FOREIGN_CHANGES_MAX {
            names.pop_front();
        }
        names.push_back(name.to_owned());
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.lock().iter().any(|other| other == name)
    }

    /// Forgets the libraries that a command at this node has covered.
    pub fn forget(&self, is_covered: impl Fn(&str) -> bool) {
        self.0.lock().retain(|name| !is_covered(name));
    }
}

/// The current libraries, and the memory of their interpreters.
#[derive(Default)]
pub struct FunctionLibraries {
    pub foreign_changes: ForeignChanges,
    current: Mutex<Arc<LibrarySet>>,
    version: AtomicU64,
    removals: AtomicU64,
    last_library_id: AtomicU64,
    interpreter_bytes: AtomicI64,
}

impl FunctionLibraries {
    /// Number of changes; one relaxed load. A thread compares it to detect changes.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    /// Number of the changes that may have removed a library; one relaxed load. Other changes leave
    /// loaded libraries current.
    #[inline]
    pub fn removals(&self) -> u64 {
        self.removals.load(Ordering::Relaxed)
    }

    /// The current set of libraries. Each change copies the set while the result exists.
    pub fn current(&self) -> Arc<LibrarySet> {
        Arc::clone(&self.current.lock())
    }

    /// An id for a new library.
    pub fn next_library_id(&self) -> u64 {
        self.last_library_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Adds a library. If `replaces` is set, it may replace one with the same name.
    ///
    /// # Errors
    /// See [`LibraryError`]; the libraries are unchanged.
    pub fn load(&self, library: Library, replaces: bool) -> Result<(), LibraryError> {
        self.restore(
            vec![library],
            if replaces {
                RestorePolicy::Replace
            } else {
                RestorePolicy::Append
            },
        )
    }

    /// Adds all libraries or none.
    ///
    /// # Errors
    /// See [`LibraryError`]; the libraries are unchanged.
    pub fn restore(
        &self,
        libraries: Vec<Library>,
        policy: RestorePolicy,
    ) -> Result<(), LibraryError> {
        let libraries: Vec<Arc<Library>> = libraries.into_iter().map(Arc::new).collect();
        self.add(&libraries, policy)
    }

    /// As [`restore`](Self::restore), for libraries that may be among the current ones.
    ///
    /// # Errors
    /// See [`LibraryError`]; the libraries are unchanged.
    pub fn add(
        &self,
        libraries: &[Arc<Library>],
        policy: RestorePolicy,
    ) -> Result<(), LibraryError> {
        let mut current = self.current.lock();
        current.check(libraries, policy)?;
        let mut has_removed = policy == RestorePolicy::Flush;
        if has_removed {
            *current = Arc::default();
        }
        let set = Arc::make_mut(&mut current);
        // A function may move from a replaced library to another one, so all removals come first.
        for library in libraries {
            has_removed |= set.remove(&library.name);
        }
        for library in libraries {
            set.insert(library);
        }
        self.count_change(has_removed);
        Ok(())
    }

    /// Removes a library; false if there is none with this name.
    pub fn delete(&self, name: &[u8]) -> bool {
        let mut current = self.current.lock();
        let Ok(name) = std::str::from_utf8(name) else {
            return false;
        };
        if !current.contains(name) {
            return false;
        }
        Arc::make_mut(&mut current).remove(name);
        self.count_change(true);
        true
    }

    /// Removes all libraries.
    pub fn flush(&self) {
        let mut current = self.current.lock();
        *current = Arc::default();
        self.count_change(true);
    }

    /// Records that the interpreters use `change_bytes` more memory, or less if it is negative.
    pub fn add_interpreter_bytes(&self, change_bytes: i64) {
        self.interpreter_bytes
            .fetch_add(change_bytes, Ordering::Relaxed);
    }

    /// Memory of all interpreters.
    pub fn interpreter_bytes(&self) -> u64 {
        self.interpreter_bytes.load(Ordering::Relaxed).max(0) as u64
    }

    /// Call with the lock held, so that a thread that sees the new counts also gets the new set.
    fn count_change(&self, has_removed: bool) {
        self.version.fetch_add(1, Ordering::Relaxed);
        self.removals
            .fetch_add(u64::from(has_removed), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Function, FunctionLibraries, LIBRARIES_MAX_BYTES, Library, LibraryError, RestorePolicy,
    };
    use larder_script::functions::flags::ScriptFlags;

    fn library(functions: &FunctionLibraries, name: &str, names: &[&str]) -> Library {
        let make = |name: &&str| Function {
            name: (*name).to_owned(),
            description: None,
            flags: ScriptFlags::default(),
        };
        Library {
            id: functions.next_library_id(),
            name: name.to_owned(),
            source: b"source".as_slice().into(),
            functions: names.iter().map(make).collect(),
        }
    }

    #[test]
    fn libraries_change_as_a_whole() {
        let all = FunctionLibraries::default();
        all.load(library(&all, "one", &["F", "g"]), false).unwrap();
        assert_eq!(
            all.load(library(&all, "one", &["x"]), false),
            Err(LibraryError::Library("one".to_owned()))
        );
        assert_eq!(
            all.load(library(&all, "two", &["h", "f"]), true),
            Err(LibraryError::Function("f".to_owned()))
        );
        assert_eq!(
            (
                all.current().len(),
                all.current().functions(),
                all.version()
            ),
            (1, 2, 1)
        );
        let old = all.current();
        let number = old.find(b"f").unwrap().0.id;
        all.load(library(&all, "one", &["f"]), true).unwrap();
        assert_eq!(
            old.find(b"f").unwrap().0.id,
            number,
            "what was taken stays as it was"
        );
        let now = all.current();
        assert_ne!(now.find(b"F").unwrap().0.id, number);
        assert!(now.find(b"g").is_none());
        assert!(!all.delete(b"two") && all.delete(b"one"));
        let now = all.current();
        assert_eq!(
            (
                now.len(),
                now.functions(),
                now.bytes(),
                all.version(),
                all.removals()
            ),
            (0, 0, 0, 3, 2)
        );
    }

    #[test]
    fn restore_follows_the_policy() {
        let all = FunctionLibraries::default();
        let names = || {
            all.current()
                .iter()
                .map(|library| library.name.clone())
                .collect::<Vec<_>>()
                .join(" ")
        };
        all.load(library(&all, "a", &["f"]), false).unwrap();
        let new = || vec![library(&all, "b", &["g"]), library(&all, "a", &["h"])];
        assert_eq!(
            all.restore(new(), RestorePolicy::Append),
            Err(LibraryError::Library("a".to_owned()))
        );
        assert_eq!(names(), "a");
        all.restore(new(), RestorePolicy::Replace).unwrap();
        assert!(all.current().find(b"f").is_none() && all.current().find(b"h").is_some());
        let collides = vec![library(&all, "c", &["G"])];
        assert_eq!(
            all.restore(collides, RestorePolicy::Replace),
            Err(LibraryError::Function("G".to_owned()))
        );
        assert_eq!(names(), "a b");
        let twice = vec![library(&all, "d", &["x"]), library(&all, "e", &["X"])];
        assert_eq!(
            all.restore(twice, RestorePolicy::Flush),
            Err(LibraryError::Function("X".to_owned()))
        );
        all.restore(vec![library(&all, "d", &["x"])], RestorePolicy::Flush)
            .unwrap();
        assert_eq!(names(), "d");
        all.flush();
        assert!(all.current().is_empty());
    }

    #[test]
    fn memory_is_bounded() {
        let all = FunctionLibraries::default();
        let mut large = library(&all, "large", &["f"]);
        large.source = vec![b' '; LIBRARIES_MAX_BYTES].into();
        assert_eq!(all.load(large, false), Err(LibraryError::TooLarge));
        assert!(all.current().is_empty());
    }
}
