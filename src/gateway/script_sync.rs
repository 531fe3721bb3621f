//! Script synchronization: another node may lack a script that was loaded before it joined or
//! restarted, or that EVAL has sent to a third one. This node sends it ahead of the first request
//! that needs it, so EVALSHA finds the same scripts on every node.

use std::rc::Rc;

use crate::call::ReplyNotifier;
use crate::pending::find_in_requests;
use crate::upstream::{ScriptKey, Upstream};

use larder_command::core::spec::handling::ScriptSource;

use larder_hub::scripting::script_cache::ScriptDigest;

/// Sends the scripts that `requests` need, unless they were sent over this upstream before.
/// `requests` must be complete.
pub(crate) fn sync_needed(upstream: &Upstream, notifier: &Rc<ReplyNotifier>, requests: &[u8]) {
    find_in_requests(requests, |command, args| {
        if matches!(command.spec.script, Some(ScriptSource::Digest))
            && let Some(Ok(digest)) = args.get(1).map(ScriptDigest::try_from)
        {
            sync_script(upstream, notifier, digest);
        }
        None::<()>
    });
}

/// Sends the script with this digest, if this node has it and the upstream may lack it.
fn sync_script(upstream: &Upstream, notifier: &Rc<ReplyNotifier>, digest: ScriptDigest) {
    let digest = digest.map(|byte| byte.to_ascii_lowercase());
    let cache = &upstream.hub.scripting.cache;
    let key = ScriptKey {
        flushes: cache.version(),
        digest,
    };
    if !upstream.has_script(&key)
        && let Some(script) = cache.find(&digest)
    {
        upstream.send_script(notifier, key, &script.body);
    }
}
