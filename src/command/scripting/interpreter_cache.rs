//! A worker's interpreter for scripts, and the scripts compiled on it. A script whose body is
//! cached runs without computing its SHA1 or taking a lock.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use ahash::RandomState;

use crate::scripting::shebang;
use larder_base::clock::MonoTime;
use larder_hub::Hub;
use larder_hub::scripting::script_cache::{Script, ScriptDigest};
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_script::engine::{CompiledCode, Engine, LuaEnvironment};
use larder_script::functions::flags::ScriptFlags;
use larder_script::redis_api::sha1_hex;

/// Compiled scripts per worker. A new interpreter replaces one that has as many.
const COMPILED_MAX: usize = 2048;
/// Before a script of this length is compiled, the bodies of evicted scripts are released.
const LONG_SCRIPT_BYTES: usize = 4096;
const CACHE_FULL: Error = Error::Fixed(
    "OOM loaded scripts exceed a quarter of maxmemory-clients; run SCRIPT FLUSH or raise the limit",
);
/// Smallest change in an interpreter's memory that is reported to the hub, in bytes.
const REPORT_STEP_BYTES: i64 = 32 << 10;

/// A script compiled on this worker's interpreter.
pub(crate) struct CompiledScript {
    pub script: Arc<Script>,
    /// The script's SHA1 in hexadecimal.
    pub name: Box<str>,
    pub flags: ScriptFlags,
    pub code: CompiledCode,
}

/// A worker's interpreter for scripts and its compiled scripts.
#[derive(Default)]
pub(crate) struct ScriptCache {
    engine: Option<Engine>,
    version: u64,
    /// Scripts that the interpreter has compiled, evicted ones included.
    compiled_count: usize,
    by_body: HashMap<u64, Rc<CompiledScript>, RandomState>,
    by_digest: HashMap<ScriptDigest, Rc<CompiledScript>, RandomState>,
    hasher: RandomState,
    reported_memory: ReportedMemory,
    /// The buffer for replies of `redis.call`; empty between runs.
    pub reply: Option<Box<Reply>>,
}

impl ScriptCache {
    /// The interpreter, created if there is none, if it is tainted, or if SCRIPT FLUSH ran since
    /// its creation.
    pub(crate) fn engine(&mut self, hub: &Hub, limit_bytes: usize) -> &mut Engine {
        let generation = hub.scripting.cache.version();
        let is_usable =
            self.version == generation && self.engine.as_ref().is_some_and(|one| !one.is_tainted());
        if !is_usable {
            self.clear(hub);
            self.version = generation;
        }
        let engine = self.engine.get_or_insert_with(|| {
            let version = hub.config.load().redis_version;
            Engine::new(LuaEnvironment::Scripts, limit_bytes, version)
        });
        engine.set_limit(limit_bytes);
        engine
    }

    /// The interpreter that has compiled the script of the last look-up. Unlike [`Self::engine`],
    /// this never replaces it.
    pub(crate) fn last_engine(&mut self) -> Option<&mut Engine> {
        self.engine.as_mut()
    }

    /// Drops the interpreter and every compiled script.
    pub(crate) fn clear(&mut self, hub: &Hub) {
        self.by_body.clear();
        self.by_digest.clear();
        self.engine = None;
        self.compiled_count = 0;
        self.report_memory(hub);
    }

    /// Compiles the script with this source, unless it is cached. EVALSHA can run the script from
    /// then on.
    ///
    /// # Errors
    /// The source does not compile, or its shebang line is invalid.
    pub(crate) fn by_body(
        &mut self,
        hub: &Hub,
        body: &[u8],
        limit_bytes: usize,
        now: MonoTime,
    ) -> Result<Rc<CompiledScript>, Error> {
        self.engine(hub, limit_bytes);
        let hash = self.hasher.hash_one(body);
        if let Some(compiled) = self.by_body.get(&hash)
            && *compiled.script.body == *body
            && !compiled.script.is_removed()
        {
            compiled.script.touch(now);
            return Ok(Rc::clone(compiled));
        }
        let compiled = self.compile(hub, body, limit_bytes, || {
            // Without room, the script stays until the next one arrives.
            hub.scripting
                .cache
                .make_room(body.len(), hub.config.load().shared_limit_bytes());
            hub.scripting
                .cache
                .insert(Script::new(sha1_hex(body), body), false, now)
        })?;
        self.by_body.insert(hash, Rc::clone(&compiled));
        Ok(compiled)
    }

    /// Compiles the script with this SHA1, in either case of letters, unless it is cached.
    ///
    /// # Errors
    /// [`Error::NoScript`] if the node does not know the script.
    pub(crate) fn by_digest(
        &mut self,
        hub: &Hub,
        digest: &[u8],
        limit_bytes: usize,
        now: MonoTime,
    ) -> Result<Rc<CompiledScript>, Error> {
        let digest = parse_digest(digest).ok_or(Error::NoScript)?;
        self.engine(hub, limit_bytes);
        if let Some(compiled) = self.by_digest.get(&digest)
            && !compiled.script.is_removed()
        {
            compiled.script.touch(now);
            return Ok(Rc::clone(compiled));
        }
        let script = hub.scripting.cache.find(&digest).ok_or(Error::NoScript)?;
        script.touch(now);
        self.compile(hub, &script.body, limit_bytes, || Arc::clone(&script))
    }

    /// SCRIPT LOAD: compiles a script that then stays until SCRIPT FLUSH. Returns its SHA1.
    ///
    /// # Errors
    /// As [`Self::by_body`], or loaded scripts fill their part of `maxmemory-clients`.
    pub(crate) fn load(
        &mut self,
        hub: &Hub,
        body: &[u8],
        limit_bytes: usize,
        now: MonoTime,
    ) -> Result<ScriptDigest, Error> {
        let cache = &hub.scripting.cache;
        let max_bytes = hub.config.load().shared_limit_bytes();
        if cache
            .find(&sha1_hex(body))
            .is_none_or(|script| !script.is_loaded())
            && !cache.make_room(body.len(), max_bytes)
        {
            return Err(CACHE_FULL);
        }
        let digest = self.by_body(hub, body, limit_bytes, now)?.script.digest;
        hub.scripting
            .cache
            .insert(Script::new(digest, body), true, now);
        Ok(digest)
    }

    /// Compiles a script. `script` returns its entry in the shared cache, and is called only if it
    /// compiles.
    fn compile(
        &mut self,
        hub: &Hub,
        body: &[u8],
        limit_bytes: usize,
        script: impl FnOnce() -> Arc<Script>,
    ) -> Result<Rc<CompiledScript>, Error> {
        if self.compiled_count >= COMPILED_MAX {
            self.clear(hub);
        }
        if body.len() >= LONG_SCRIPT_BYTES {
            self.by_body
                .retain(|_, compiled| !compiled.script.is_removed());
            self.by_digest
                .retain(|_, compiled| !compiled.script.is_removed());
        }
        let (flags, at) = shebang::parse_shebang(body)?;
        let code = self
            .engine(hub, limit_bytes)
            .compile(&body[at..])
            .map_err(|error| {
                Error::err(format_args!(
                    "Error compiling script (new function): {error}"
                ))
            })?;
        self.compiled_count += 1;

        let script = script();
        let name = Box::from(script.name());
        let compiled = Rc::new(CompiledScript {
            script,
            name,
            flags,
            code,
        });
        self.by_digest
            .insert(compiled.script.digest, Rc::clone(&compiled));
        Ok(compiled)
    }

    /// Reports the interpreter's memory to the hub. Call after every run.
    pub(crate) fn report_memory(&mut self, hub: &Hub) {
        let used_bytes = self.engine.as_mut().map_or(0, Engine::free_result);
        if let Some(change) = self.reported_memory.update(used_bytes) {
            hub.scripting.cache.add_interpreter_bytes(change);
        }
    }
}

/// An interpreter's memory as last reported to the hub.
#[derive(Default)]
pub(crate) struct ReportedMemory {
    bytes: i64,
}

impl ReportedMemory {
    /// Returns the change that must be reported now. Changes below 32 KiB wait, unless the
    /// interpreter is gone.
    pub(crate) fn update(&mut self, used_bytes: usize) -> Option<i64> {
        let change = used_bytes as i64 - self.bytes;
        let must_report = change.abs() >= REPORT_STEP_BYTES || used_bytes == 0 && change != 0;
        if !must_report {
            return None;
        }
        self.bytes += change;
        Some(change)
    }
}

/// Parses a SHA1 in hexadecimal, in either case of letters. Checks only the length: other texts
/// name no script.
pub(crate) fn parse_digest(text: &[u8]) -> Option<ScriptDigest> {
    let digest = ScriptDigest::try_from(text).ok()?;
    Some(digest.map(|byte| byte.to_ascii_lowercase()))
}
