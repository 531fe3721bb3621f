//! Fuzz target: the Lua libraries for JSON, MessagePack, C structures and patterns, and the
//! arguments of `redis.call`.
//!
//! The first byte selects the library. Each input runs with ample memory, and with so little that
//! allocations fail. No input may cause a panic, and the interpreter stays usable. A decoded value
//! can be encoded and decoded again with the same result. A command reaches the host unchanged, or
//! not at all.

use std::cell::RefCell;

use larder::base::version::RedisVersion;
use larder::resp::args::{Args, OwnedArgs};
use larder::resp::reply::Proto;
use larder::script::engine::{CompiledCode, Engine, LuaEnvironment, RunInput};
use larder::script::host::{Host, ScriptAbort, ScriptLogLevel};

/// Memory limit of the interpreter in bytes.
const MEMORY_MAX_BYTES: usize = 64 << 20;
/// The small limit is this many times the first byte.
const MEMORY_STEP_BYTES: usize = 16;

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
local function patterns(bytes)
    local pattern, subject = string.sub(bytes, 1, 8), string.sub(bytes, 9, 72)
    local is_found, first, last = pcall(string.find, subject, pattern)
    local is_replaced, same = pcall(string.gsub, subject, pattern, function() end)
    assert(not is_replaced or same == subject, 'another subject')
    assert(not is_found or not first or last <= #subject, 'a match behind the end')
    pcall(string.gsub, subject, pattern, subject)
    pcall(function() for _ in string.gmatch(subject, pattern) do end end)
    pcall(string.format, pattern, subject, #subject)
end
local libraries = {json, packed, structures, patterns}
libraries[string.byte(ARGV[1]) % 4 + 1](string.sub(ARGV[1], 2))";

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

fn engine(script: &str) -> RefCell<(Engine, CompiledCode)> {
    let mut engine = Engine::new(
        LuaEnvironment::Scripts,
        MEMORY_MAX_BYTES,
        RedisVersion::default(),
    );
    let code = engine.compile(script.as_bytes()).expect("a script");
    RefCell::new((engine, code))
}

fn input(argv: &OwnedArgs) -> RunInput<'_> {
    RunInput {
        name: "fuzz",
        keys: Args::new(&[], &[]),
        argv: argv.as_args(),
    }
}

fn call_command(bytes: &[u8]) {
    let words: Vec<&[u8]> = bytes.split(|&byte| byte == b',').take(WORDS_MAX).collect();
    let argument = |word: &&[u8]| match word.first() {
        Some(0 | 1) => None,
        Some(2) => Some(word.len().to_string().into_bytes()),
        _ => Some(word.to_vec()),
    };
    let argv = OwnedArgs::from_slices(&words);
    let mut host = RecordingHost::default();
    CALLER.with_borrow_mut(|(engine, code)| {
        engine.run(&mut host, *code, input(&argv)).expect("it ends");
    });
    assert_eq!(host.0, words.iter().map(argument).collect());
}

thread_local! {
    static LIBRARIES: RefCell<(Engine, CompiledCode)> = engine(SCRIPT);
    static CALLER: RefCell<(Engine, CompiledCode)> = engine(CALLING_SCRIPT);
}

pub fn run(bytes: &[u8]) {
    let Some((first, rest)) = bytes.split_first() else {
        return;
    };
    call_command(rest);

    let argv = OwnedArgs::from_slices(&[bytes]);
    LIBRARIES.with_borrow_mut(|(engine, code)| {
        let mut run_with = |limit_bytes| {
            engine.set_limit(limit_bytes);
            engine
                .run(&mut RecordingHost::default(), *code, input(&argv))
                .err()
        };

        if let Some(failure) = run_with(usize::from(*first) * MEMORY_STEP_BYTES) {
            assert!(failure.is_out_of_memory(), "{failure:?}");
        }
        assert_eq!(run_with(MEMORY_MAX_BYTES), None);
    });
}
