//! Script synchronization: another node may lack a script that was loaded before it joined or
//! restarted, or that EVAL has sent to a third one. This node sends it ahead of the first request
//! that needs it, so EVALSHA finds the same scripts on every node.

use std::rc::Rc;

use crate::call::ReplyNotifier;
use crate::upstream::{ScriptKey, Upstream};
use larder_base::limits::REQUEST_MAX_BYTES;
use larder_command::core::registry;
use larder_command::core::spec::rules::ScriptSource;
use larder_hub::Hub;
use larder_hub::scripting::cache::ScriptDigest;
use larder_resp::args::Args;
use larder_resp::request::{RequestLimits, Scan, Scanner};

/// Sends the scripts that `requests` need, unless they were sent over this upstream before.
/// `requests` must be complete.
pub(crate) fn sync_needed(
    hub: &Hub,
    upstream: &Upstream,
    notifier: &Rc<ReplyNotifier>,
    requests: &[u8],
) {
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

fn sync_needed_by(hub: &Hub, upstream: &Upstream, notifier: &Rc<ReplyNotifier>, args: Args<'_>) {
    let Ok(entry) = registry::table().resolve(args) else {
        return;
    };
    let Some(name) = args
        .get(1)
        .filter(|_| matches!(entry.spec.script, Some(ScriptSource::Digest)))
    else {
        return;
    };
    let Ok(digest) = ScriptDigest::try_from(name) else {
        return;
    };
    let digest = digest.map(|byte| byte.to_ascii_lowercase());
    let key = ScriptKey {
        flushes: hub.scripting.cache.version(),
        digest,
    };
    if !upstream.has_script(&key)
        && let Some(script) = hub.scripting.cache.find(&digest)
    {
        upstream.send_script(notifier, key, &script.body);
    }
}
