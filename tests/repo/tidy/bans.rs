//! Calls and words that code must not use, with the alternative.

use super::scan::{has_word, numbered, occurring, paths, test_items, texts, word_positions};
use super::{Source, assert_none, sources};
use std::collections::BTreeSet;

/// Words that may not be used in code, the affected folders, the exceptions, and the alternative.
struct Ban {
    words: &'static [&'static str],
    within: &'static [&'static str],
    except: &'static [&'static str],
    instead: &'static str,
}

const BANS: &[Ban] = &[
    Ban {
        words: &["Instant::now", "SystemTime::now", "quanta"],
        within: &["src/"],
        except: &["src/base/clock.rs"],
        instead: "take the time from base::clock, so that tests own it",
    },
    Ban {
        words: &["rand", "thread_rng", "getrandom", "fastrand"],
        within: &["src/"],
        except: &["src/base/rng.rs"],
        instead: "take random numbers from base::rng, so that a seed repeats them",
    },
    Ban {
        words: &[
            "std::sync::Mutex",
            "std::sync::RwLock",
            "std::sync::Condvar",
            "parking_lot",
        ],
        within: &["src/"],
        except: &["src/base/lock.rs"],
        instead: "use base::lock",
    },
    Ban {
        words: &["from_entropy", "thread_rng", "rand::rng", "rand::random"],
        within: &["tests/"],
        except: &[],
        instead: "take the seed from support::nightly::seed, so that only the nightly run has new ones",
    },
    Ban {
        words: &["for_each"],
        within: &["src/", "tests/"],
        except: &[],
        instead: "write a for loop, or if let for an Option",
    },
    Ban {
        words: &["unsafe"],
        within: &["src/", "tests/"],
        except: &[
            "src/base/os/allocator.rs",
            "src/base/os/resolver.rs",
            "src/store/cpu.rs",
            "src/store/compression/training.rs",
            "src/script/lua/interpreter.rs",
            "src/script/lua/stack.rs",
        ],
        instead: "it needs a measured gain or another real need, a stated invariant, a fuzz target and an exception here",
    },
    Ban {
        words: &["todo!", "unimplemented!", "dbg!"],
        within: &["src/", "tests/"],
        except: &[],
        instead: "finish it, or open an issue",
    },
    Ban {
        words: &["println!", "print!", "eprintln!", "eprint!"],
        within: &["src/"],
        except: &[
            "src/main.rs",
            "src/cli/lib.rs",
            "src/build.rs",
            "src/base/invariant.rs",
        ],
        instead: "log with tracing, or return the text to main",
    },
    Ban {
        words: &["crate::*", "larder::*"],
        within: &["src/", "tests/"],
        except: &[],
        instead: "name what is imported",
    },
    Ban {
        words: &["async", "await"],
        within: &[
            "src/base/",
            "src/cluster-rules",
            "src/command",
            "src/store",
            "src/resp",
            "src/config",
        ],
        except: &[],
        instead: "these crates are synchronous; sockets and tasks live in server",
    },
    Ban {
        words: &["lock_key", "hold_key", "lock_shards", "relock_reserved"],
        within: &["src/command"],
        except: &[
            "src/command/core/database.rs",
            "src/command/dispatch/locks/hot_reads.rs",
            "src/command/dispatch/locks/mod.rs",
            "src/command/scripting/run_control.rs",
            "src/command/transaction.rs",
        ],
        instead: "use locks::without_locks, which checks slot ownership again, or with_reservation",
    },
    Ban {
        words: &["postcard"],
        within: &["src/"],
        except: &[
            "src/cluster-rules/slot_table/in_sync/mod.rs",
            "src/cluster-rules/slot_table/mod.rs",
            "src/cluster-rules/slot_table/tests.rs",
            "src/command/core/gateway_link/mod.rs",
            "src/command/scripting/function/shared.rs",
            "src/hub/overview/report.rs",
            "src/raft/network.rs",
            "src/raft/state_file.rs",
            "src/raft/storage.rs",
            "src/cluster-node/rpc/abridged.rs",
            "src/cluster-node/rpc/message.rs",
            "src/cluster-node/transport/frame.rs",
            "src/persistence/load.rs",
            "src/persistence/save.rs",
            "src/stored/older/mod.rs",
        ],
        instead: "an encoded type needs samples in tests/persistence/formats, and then an exception here",
    },
    Ban {
        words: &["spec.name", "full_name =="],
        within: &["src/"],
        except: &["src/command/core/registry.rs"],
        instead: "add an attribute to the command's Spec, so that new commands cannot miss it",
    },
];

/// Calls that create a file or a directory with the default mode, and follow a link at its path.
const FILE_CREATION: &[&str] = &[
    "File::create",
    "File::create_new",
    "File::options",
    "OpenOptions",
    "DirBuilder",
    "fs::write",
    "fs::copy",
    "create_dir",
    "create_dir_all",
];

/// The folder that may name an operating system.
const OS_FOLDER: &str = "src/base/os/";
/// Conditions on the operating system, and calls that not every system has.
const OS_WORDS: &[&str] = &[
    "target_os",
    "target_vendor",
    "target_env",
    "os::linux",
    "os::macos",
    "libc",
    "nix",
    "sysinfo",
    "Boottime",
    "memfd_create",
    "fadvise",
    "set_tcp_user_timeout",
];
/// Paths that only Linux has.
const OS_PATHS: &[&str] = &["/proc", "/sys", "/dev/shm"];

/// Marks of unfinished work, banned in comments, too. They are split, or this file would contain
/// them.
const UNFINISHED: &[&str] = &[
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X:"),
];

#[test]
fn banned_words_are_not_used() {
    let found = sources().iter().flat_map(ban_faults).collect();
    assert_none("banned:", found);
}

#[test]
fn one_module_creates_all_files() {
    let found = sources().iter().flat_map(file_faults).collect();
    assert_none("create files and directories with base::file:", found);
}

#[test]
fn one_module_knows_the_operating_system() {
    let found = sources().iter().flat_map(os_faults).collect();
    assert_none(
        "add a method to base::os, so that the program still works on macOS:",
        found,
    );
}

#[test]
fn no_work_is_left_unfinished() {
    let found = sources().iter().flat_map(unfinished_faults).collect();
    assert_none("finish it, or open an issue:", found);
}

#[test]
fn violations_are_found() {
    let count = |path: &str, text: &str| ban_faults(&Source::new(path, text)).len();
    assert_eq!(count("src/hub/a.rs", "let now = Instant::now();"), 1);
    assert_eq!(count("src/hub/a.rs", "use std::sync::{Arc, Mutex};"), 1);
    assert_eq!(
        count("src/hub/a.rs", "use std::sync::{Arc, atomic::AtomicU64};"),
        0
    );
    assert_eq!(
        count("src/base/lock.rs", "type M = parking_lot::Mutex<()>;"),
        0
    );
    assert_eq!(count("src/command/a.rs", "async fn f() {}"), 1);
    assert_eq!(
        count("src/server/a.rs", "let operand = 1; async fn f() {}"),
        0
    );
    assert_eq!(
        count("src/hub/a.rs", "log.into_iter().for_each(Log::seal);"),
        1
    );
    assert_eq!(count("src/hub/a.rs", "self.for_each_shard(seal);"), 0);
    assert_eq!(
        count("tests/server/a.rs", "let rng = Rng::from_entropy();"),
        1
    );
    let files = |text: &str| file_faults(&Source::new("src/hub/a.rs", text)).len();
    assert_eq!(files("fn f() { File::create(path); }"), 1);
    assert_eq!(
        files("#[cfg(test)]\nmod tests { fn f() { fs::write(path, text); } }"),
        0
    );
    let systems = |path: &str, text: &str| os_faults(&Source::new(path, text)).len();
    assert_eq!(
        systems(
            "src/hub/a.rs",
            "#[cfg(target_os = \"linux\")]\nfn f() { read(\"/proc/self/stat\"); }"
        ),
        2
    );
    assert_eq!(
        systems(
            "src/hub/a.rs",
            "// As in /proc.\nfn f() { read(\"/system/a/proc\"); }"
        ),
        0
    );
    assert_eq!(
        systems("src/base/os/linux.rs", "fn f() { read(\"/sys/fs\"); }"),
        0
    );
    assert_eq!(
        unfinished_faults(&Source::new(
            "src/a.rs",
            &format!("// {}: later", UNFINISHED[0])
        ))
        .len(),
        1
    );
}

fn ban_faults(source: &Source) -> Vec<String> {
    let mut lines: Vec<(usize, String)> = numbered(&source.code)
        .map(|(at, line)| (at, line.to_owned()))
        .collect();
    lines.extend(paths(&source.code));
    let searched: String = lines.iter().map(|(_, text)| text.as_str()).collect();
    let mut found = BTreeSet::new();
    for ban in BANS {
        let applies = ban
            .within
            .iter()
            .any(|prefix| source.path.starts_with(prefix));
        if !applies || ban.except.contains(&source.path.as_str()) {
            continue;
        }
        for word in occurring(&searched, ban.words) {
            for (line, _) in lines.iter().filter(|(_, text)| has_word(text, word)) {
                found.insert(format!("{}:{line} {word}: {}", source.path, ban.instead));
            }
        }
    }
    found.into_iter().collect()
}

/// Calls of [`FILE_CREATION`] in the program. Tests may use them.
fn file_faults(source: &Source) -> Vec<String> {
    let path = &source.path;
    if !path.starts_with("src/") || path == "src/base/file.rs" || path.ends_with("/tests.rs") {
        return Vec::new();
    }
    let tests = test_items(&source.code);
    let mut found = Vec::new();
    for word in occurring(&source.code, FILE_CREATION) {
        for at in word_positions(&source.code, word) {
            if !tests.iter().any(|item| item.contains(&at)) {
                found.push(format!(
                    "{path}:{} {word}",
                    source.code[..at].matches('\n').count() + 1
                ));
            }
        }
    }
    found
}

/// Uses of [`OS_WORDS`] in the code of the program, and of [`OS_PATHS`] in its strings.
fn os_faults(source: &Source) -> Vec<String> {
    let path = &source.path;
    if !path.starts_with("src/") || path.starts_with(OS_FOLDER) {
        return Vec::new();
    }
    let mut found = Vec::new();
    for word in occurring(&source.code, OS_WORDS) {
        let lines = numbered(&source.code).filter(|(_, code)| has_word(code, word));
        found.extend(lines.map(|(line, _)| format!("{path}:{line} {word}")));
    }
    for string in texts(&source.text).iter().filter(|text| !text.is_comment) {
        let named = OS_PATHS.iter().filter(|name| has_word(&string.text, name));
        found.extend(named.map(|name| format!("{path}:{} {name}", string.line)));
    }
    found
}

fn unfinished_faults(source: &Source) -> Vec<String> {
    let marks = occurring(&source.text, UNFINISHED);
    numbered(&source.text)
        .filter(|(_, line)| marks.iter().any(|word| has_word(line, word)))
        .map(|(at, line)| format!("{}:{at} {}", source.path, line.trim()))
        .collect()
}
