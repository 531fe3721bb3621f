//! Fuzz target: the Lua libraries for JSON, MessagePack and C structures, and the arguments of
//! `redis.call`.
//!
//! The first byte selects the library. No input may cause a panic, and the interpreter, whose
//! memory is limited, stays usable. A decoded value can be encoded and decoded again with the same
//! result. A command reaches the host unchanged, or not at all.

use std::cell::RefCell;

use larder::resp::args::{Args, OwnedArgs};
use larder::resp::reply::Proto;
use larder::script::engine::{CompiledCode, Engine, LuaEnvironment, RunInput};
use larder::script::host::{Host, ScriptAbort, ScriptLogLevel};
use larder::script::stdlib::{bit, cjson, cmsgpack, structs};
use mlua::{Function, Lua, LuaString};

/// Memory limit of the interpreter in bytes.
const MEMORY_MAX_BYTES: usize = 64 << 20;

const SCRIPT: &str = r"
local function json(bytes)
    local ok, value = pcall(cjson.decode, bytes)
    if not ok then return end
    local ok, text = pcall(cjson.encode, value)
    if ok then assert(cjson.encode(cjson.decode(text)) == text or type(value) == 'table', 'another text') end
end
local function packed(bytes)
    local results = {pcall(cmsgpack.unpack, bytes)}
    if not results[1] then return end
    for at = 2, #results do
        -- What lies too deep is packed as nil, which is lost, or no key, when it is unpacked: from the second round on
        -- every value can be packed whole.
        local is_whole, value = pcall(cmsgpack.unpack, cmsgpack.pack(results[at]))
        if is_whole then
            local again = cmsgpack.pack(value)
            assert(#cmsgpack.pack(cmsgpack.unpack(again)) == #again, 'another length')
        end
    end
    local at, count = 0, 0
    while at ~= -1 and count < 100 do
        at = cmsgpack.unpack_one(bytes, at)
        count = count + 1
    end
end
local function structures(bytes)
    local format, data = string.sub(bytes, 1, 24), string.sub(bytes, 25)
    pcall(struct.size, format)
    local results = {pcall(struct.unpack, format, data)}
    if results[1] then pcall(struct.pack, format, unpack(results, 2)) end
    pcall(struct.pack, format, data, 1, data, 2.5, data, -3, data)
    pcall(bit.tohex, data, #format)
end
return function(kind, bytes)
    if kind == 0 then json(bytes) elseif kind == 1 then packed(bytes) else structures(bytes) end
end";

/// Most arguments of a command.
const WORDS_MAX: usize = 1000;

/// The first byte of a word selects the type of its argument. Every second command runs in a
/// coroutine.
const CALLING_SCRIPT: &str = r"
local args = {}
for at, word in ipairs(ARGV) do
    local kind = string.byte(word)
    if kind == 1 then args[at] = {} elseif kind == 2 then args[at] = #word elseif kind ~= 0 then args[at] = word end
end
local function call() redis.pcall(unpack(args, 1, #ARGV)) end
if #ARGV % 2 == 0 then call() else coroutine.wrap(call)() end";

/// Keeps the arguments of the last command.
#[derive(Default)]
struct RecordingHost(Option<Vec<Vec<u8>>>);

impl Host for RecordingHost {
    fn call(&mut self, args: Args<'_>, reply: &mut Vec<u8>, _: usize) -> Result<(), ScriptAbort> {
        self.0 = Some(args.iter().map(<[u8]>::to_vec).collect());
        reply.extend_from_slice(b"+OK\r\n");
        Ok(())
    }

    fn checkpoint(&mut self, _: usize) -> Result<(), ScriptAbort> {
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

fn engine() -> (Engine, CompiledCode) {
    let engine =
        Engine::new(LuaEnvironment::Scripts, MEMORY_MAX_BYTES, |_, _| Ok(())).expect("memory");
    let code = engine.compile(CALLING_SCRIPT.as_bytes()).expect("a script");
    (engine, code)
}

fn call_command(bytes: &[u8]) {
    let words: Vec<&[u8]> = bytes.split(|&byte| byte == b',').take(WORDS_MAX).collect();
    let argument = |word: &&[u8]| match word.first() {
        Some(0 | 1) => None,
        Some(2) => Some(word.len().to_string().into_bytes()),
        _ => Some(word.to_vec()),
    };
    let argv = OwnedArgs::from_slices(&words);
    let input = RunInput {
        name: "fuzz",
        keys: Args::new(&[], &[]),
        argv: argv.as_args(),
    };
    let mut host = RecordingHost::default();
    ENGINE.with_borrow_mut(|(engine, code)| {
        drop(engine.run(&mut host, code, input).expect("it ends"))
    });
    assert_eq!(host.0, words.iter().map(argument).collect());
}

fn interpreter() -> (Lua, Function) {
    let lua = Lua::new();
    let globals = lua.globals();
    globals
        .raw_set("cjson", cjson::open(&lua).expect("memory"))
        .expect("memory");
    globals
        .raw_set("cmsgpack", cmsgpack::open(&lua).expect("memory"))
        .expect("memory");
    globals
        .raw_set("struct", structs::open(&lua).expect("memory"))
        .expect("memory");
    globals
        .raw_set("bit", bit::open(&lua).expect("memory"))
        .expect("memory");
    lua.set_memory_limit(MEMORY_MAX_BYTES)
        .expect("an allocator of its own");
    let run = lua.load(SCRIPT).eval().expect("a function");
    (lua, run)
}

thread_local! {
    static INTERPRETER: (Lua, Function) = interpreter();
    static ENGINE: RefCell<(Engine, CompiledCode)> = RefCell::new(engine());
}

pub fn run(input: &[u8]) {
    let Some((kind, bytes)) = input.split_first() else {
        return;
    };
    call_command(bytes);
    INTERPRETER.with(|(lua, run)| {
        let text: LuaString = lua.create_string(bytes).expect("memory");
        if let Err(error) = run.call::<()>((kind % 3, text)) {
            panic!("{error}");
        }
    });
}
