//! Script synchronization: other nodes may lack scripts and libraries that were loaded before they joined. This
//! node sends them ahead of the first request that needs them.
//!
//! So EVALSHA and FCALL find the same scripts on every node. A node keeps those that it already has: scripts
//! with the same digest are equal, and a library is not replaced.

use std::rc::Rc;

use crate::base::limits::REQUEST_MAX_BYTES;
use crate::command::core::registry;
use crate::command::core::spec::rules::ScriptSource;
use crate::hub::Hub;
use crate::hub::scripting::cache::{Script, ScriptDigest};
use crate::hub::scripting::functions::Library;
use crate::resp::args::Args;
use crate::resp::request::{RequestLimits, Scan, Scanner};
use crate::server::gateway::call::ReplyNotifier;
use crate::server::gateway::upstream::{ScriptKey, Upstream};

/// Sends the scripts and libraries that `requests` need, unless they were sent over this upstream before.
/// `requests` must be complete.
pub fn sync_needed(hub: &Hub, upstream: &Upstream, notifier: &Rc<ReplyNotifier>, requests: &[u8]) {
    let mut scanner = Scanner::new();
    let limits = RequestLimits::new(REQUEST_MAX_BYTES, true);
    let mut rest = requests;
    while let Scan::Request { consumed_bytes } = scanner.scan(rest, &limits) {
        sync_needed_by(hub, upstream, notifier, scanner.args(rest));
        rest = &rest[consumed_bytes..];
        if rest.is_empty() {
            return;
        }
    }
}

/// Sends all scripts and libraries that were not sent before, as far as the upstream accepts them. Returns
/// whether all had been sent before.
pub fn sync_all(hub: &Hub, upstream: &Upstream, notifier: &Rc<ReplyNotifier>) -> bool {
    let mut has_all = true;
    for script in hub.scripting.cache.loaded() {
        has_all &= !upstream.is_full() && ensure_script(hub, upstream, notifier, &script);
    }
    for library in hub.scripting.functions.current().iter() {
        has_all &= !upstream.is_full() && ensure_library(upstream, notifier, library);
    }
    has_all
}

fn sync_needed_by(hub: &Hub, upstream: &Upstream, notifier: &Rc<ReplyNotifier>, args: Args<'_>) {
    let Ok(entry) = registry::table().resolve(args) else { return };
    let Some(name) = args.get(1) else { return };
    match entry.spec.script {
        Some(ScriptSource::Digest) => {
            let Ok(digest) = ScriptDigest::try_from(name) else { return };
            let digest = digest.map(|byte| byte.to_ascii_lowercase());
            if !upstream.has_script(&ScriptKey::Script(hub.scripting.cache.version(), digest))
                && let Some(script) = hub.scripting.cache.find(&digest)
            {
                ensure_script(hub, upstream, notifier, &script);
            }
        }
        Some(ScriptSource::Function) => {
            if let Some((library, _)) = hub.scripting.functions.current().find(name) {
                ensure_library(upstream, notifier, library);
            }
        }
        Some(ScriptSource::Body) | None => {}
    }
}

/// Sends the script if necessary. Returns whether it had been sent before.
fn ensure_script(hub: &Hub, upstream: &Upstream, notifier: &Rc<ReplyNotifier>, script: &Script) -> bool {
    let key = ScriptKey::Script(hub.scripting.cache.version(), script.digest);
    upstream.has_script(&key) || upstream.send_script(notifier, key, &[b"SCRIPT", b"LOAD", &script.body])
}

/// Sends the library if necessary. Returns whether it had been sent before.
fn ensure_library(upstream: &Upstream, notifier: &Rc<ReplyNotifier>, library: &Library) -> bool {
    let key = ScriptKey::Library(library.id);
    upstream.has_script(&key) || upstream.send_script(notifier, key, &[b"FUNCTION", b"LOAD", &library.source])
}
