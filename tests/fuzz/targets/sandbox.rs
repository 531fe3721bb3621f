//! Fuzz target: functions that are stopped, fail or run out of memory, inside all that catches
//! errors.
//!
//! The first byte says at which checkpoint the host stops the function, and the second one how much
//! memory it has. The others are the actions of `sandbox.lua`. No script may hold a userdata, the
//! variables of a closure must survive the end of its run, and no script may catch its stop.

use std::cell::RefCell;

use larder::base::version::RedisVersion;
use larder::resp::args::{Args, OwnedArgs};
use larder::resp::reply::{Proto, Reply};
use larder::script::engine::{CompiledCode, Engine, LuaEnvironment, RunInput};
use larder::script::functions::{header, library};
use larder::script::host::{Host, ScriptAbort, ScriptLogLevel};

const LIBRARY: &[u8] = include_bytes!("sandbox.lua");
const ACTIONS_MAX: usize = 24;
/// The memory limit is this, times the second byte and one.
const MEMORY_STEP_BYTES: usize = 16 << 10;
/// The memory limit for the load and the inspection.
const AMPLE_BYTES: usize = 64 << 20;
const STOPPED: &str = "ERR stopped";

/// Stops the script after some checkpoints, or at the command `stop`. Other commands fail.
struct StoppingHost {
    checkpoints_left: u32,
    has_stopped: bool,
}

impl StoppingHost {
    fn after(checkpoints: u32) -> Self {
        Self {
            checkpoints_left: checkpoints,
            has_stopped: false,
        }
    }

    fn stop(&mut self) -> Result<(), ScriptAbort> {
        self.has_stopped = true;
        Err(ScriptAbort {
            error: STOPPED.into(),
        })
    }
}

impl Host for StoppingHost {
    fn call(&mut self, args: Args<'_>, reply: &mut Vec<u8>, _: usize) -> Result<(), ScriptAbort> {
        assert!(!self.has_stopped, "a command after the stop");
        reply.extend_from_slice(b"-ERR failed\r\n");
        if &args[0] == b"stop" {
            self.stop()
        } else {
            Ok(())
        }
    }

    fn checkpoint(&mut self, _: usize) -> Result<(), ScriptAbort> {
        let Some(left) = self.checkpoints_left.checked_sub(1) else {
            return self.stop();
        };
        self.checkpoints_left = left;
        Ok(())
    }

    fn now_ns(&self) -> u64 {
        0
    }

    fn log(&mut self, _: ScriptLogLevel, _: &[u8]) {}

    fn set_resp(&mut self, _: Proto) {}

    fn may_call(&mut self, _: Args<'_>) -> Option<bool> {
        None
    }

    fn entropy(&mut self) -> u32 {
        0
    }
}

/// An interpreter with the library's two functions.
struct Loaded {
    engine: Engine,
    run: CompiledCode,
    inspect: CompiledCode,
}

fn load() -> Loaded {
    let mut engine = Engine::new(
        LuaEnvironment::Functions,
        AMPLE_BYTES,
        RedisVersion::default(),
    );
    let code = header::parse(LIBRARY).expect("a header").code;
    let registered =
        library::load(&mut engine, &mut StoppingHost::after(u32::MAX), code).expect("a library");
    Loaded {
        engine,
        run: registered[0].code,
        inspect: registered[1].code,
    }
}

thread_local! {
    static LOADED: RefCell<Loaded> = RefCell::new(load());
}

pub fn run(input: &[u8]) {
    let [checkpoints, memory, actions @ ..] = input else {
        return;
    };
    let argv = OwnedArgs::from_slices(&[&actions[..actions.len().min(ACTIONS_MAX)]]);
    let input = RunInput {
        name: "fuzz",
        keys: Args::new(&[], &[]),
        argv: argv.as_args(),
    };
    LOADED.with_borrow_mut(|loaded| {
        let engine = &mut loaded.engine;
        engine.set_limit((usize::from(*memory) + 1) * MEMORY_STEP_BYTES);
        let mut host = StoppingHost::after(u32::from(*checkpoints));
        let failure = engine.run(&mut host, loaded.run, input).err();

        engine.set_limit(AMPLE_BYTES);
        let inspected = engine.run(&mut StoppingHost::after(u32::MAX), loaded.inspect, input);
        let mut reply = Reply::new(Proto::Resp2);
        inspected
            .expect("the interpreter is usable")
            .write(&mut reply, &mut |_| {});
        let mut fault = Vec::new();
        reply.take_into(&mut fault);
        assert_eq!(String::from_utf8_lossy(&fault), "$-1\r\n");

        let line = failure.map(|failure| String::from_utf8_lossy(&failure.line).into_owned());
        let line = line.unwrap_or_default();
        assert_eq!(line.starts_with(STOPPED), host.has_stopped, "{line}");
        assert!(
            !line.contains("internal error") && !line.contains("userdata"),
            "{line}"
        );
        if engine.is_tainted() {
            *loaded = load();
        }
    });
}
