//! No script ends, holds or bloats the process, whatever it calls.

use support::client::{Client, REPLY_LIMIT};
use support::sample_data::compressed_payload;
use support::server::{Server, wait_until};

use crate::security::bounds::peak_bytes;

/// Memory that the tests of bounds allow. Each of their requests asks for at least twice as much.
const GROWTH_MAX_BYTES: usize = 100 << 20;

/// Defines `nest(depth, f)`, which calls `f` through this many calls of C.
const NEST: &str =
    "local function nest(depth, f) if depth > 0 then pcall(nest, depth - 1, f) else f() end end";

/// Defines `many`, a list that has the string `long` 7,000 times.
const MANY: &str =
    "local long, many = string.rep('0', 2^17), {} for at = 1, 7000 do many[at] = long end";

/// Sends a script, and waits until it runs.
fn start(server: &Server, script: &str) -> Client {
    let mut client = server.connect();
    client.send(&["EVAL", script, "0"]);
    wait_until(script, || {
        server
            .connect()
            .line("PING")
            .to_string()
            .starts_with("-BUSY")
    });
    client
}

fn assert_can_be_killed(scripts: &[&str]) {
    let server = Server::start(&["--busy-reply-threshold", "20"]);
    for script in scripts {
        let mut client = start(&server, script);
        server.connect().check("SCRIPT KILL", "OK");
        assert!(
            client.reply().to_string().contains("Script killed"),
            "{script}"
        );
    }
}

/// Without checks inside these calls, each script would be deaf for minutes.
#[test]
fn long_calls_can_be_killed() {
    assert_can_be_killed(&[
        "local t, s = {}, string.rep('x', 500000) for at = 1, 1000000 do t[at] = s end table.sort(t)",
        "local t, s = {}, ('\\0'):rep(7e6) for at = 1, 16 do t[at] = s end while true do table.sort(t) end",
        "local s = string.rep('x', 5000000) while true do s:upper() end",
        "local source = 'if a then ' .. string.rep('elseif a then ', 70000) while true do loadstring(source) end",
    ]);
}

#[test]
fn short_coroutines_can_be_killed() {
    let tree = "local function f(depth) if depth > 0 then for _ = 1, 3 do CALL end end end f(40)";
    assert_can_be_killed(&[
        &tree.replace("CALL", "coroutine.wrap(f)(depth - 1)"),
        &tree.replace("CALL", "coroutine.resume(coroutine.create(f), depth - 1)"),
    ]);
}

#[test]
fn loops_over_a_table_with_a_huge_length_can_be_killed() {
    let fields: String = (0..30)
        .map(|power| format!("[{}] = 1, ", 1 << power))
        .collect();
    for call in [
        "remove(t, 1)",
        "insert(t, 1, 0)",
        "foreachi(t, redis.debug)",
    ] {
        assert_can_be_killed(&[&format!(
            "while true do local t = {{{fields}}} assert(#t == 2^29) table.{call} end"
        )]);
    }
}

#[test]
fn slow_instructions_can_be_killed() {
    assert_can_be_killed(&[
        "local s = 'x' for _ = 1, 20 do s = s .. s end while true do s:upper() end",
        "local t = {} for at = 1, 2^17 do t[at] = {} end while true do collectgarbage() end",
    ]);
}

/// Each addition converts 16 MB of digits. The script is too short for a hook that only counts
/// instructions.
#[test]
fn a_few_slow_instructions_can_be_killed() {
    let sums = "sum = s + s ".repeat(300);
    assert_can_be_killed(&[&format!("local s, sum = ('1'):rep(2^23) {sums}")]);
}

#[test]
fn conversions_of_many_long_arguments_can_be_killed() {
    for function in ["math.max", "math.min", "string.char", "bit.bor"] {
        assert_can_be_killed(&[&format!(
            "{MANY} while true do {function}(unpack(many)) end"
        )]);
    }
}

#[test]
fn long_steps_of_a_pattern_can_be_killed() {
    assert_can_be_killed(&[
        "local s = ('a'):rep(2^20) s:find('[' .. ('b'):rep(2^20) .. 'a]*c')",
        "local s = ('a'):rep(2^20) s:find('%f[' .. ('b'):rep(2^20) .. ']')",
        "local s = ('a'):rep(2^20) s:gsub('', ('%0'):rep(2^19))",
    ]);
}

/// Lua's own `xpcall` may run the error handler with the hook off.
#[test]
fn an_error_handler_at_the_nesting_limit_can_be_killed() {
    let body = "for _ = 1, 100 do pcall(string.rep) end \
        xpcall(function() for _ = 1, 1e5 do local _ = {} end end, function() while true do end end)";
    assert_can_be_killed(&[&format!(
        "{NEST} while true do nest(197, function() {body} end) end"
    )]);
}

/// Lua ends the process if an allocation fails outside of a protected call.
#[test]
fn each_function_survives_a_full_heap() {
    const NAMES: &str = "local names = {} \
        for name, value in pairs(_G) do \
          if type(value) == 'function' then names[#names + 1] = {'_G', name} end \
          if type(value) == 'table' and value ~= _G and name ~= 'server' then \
            for member, f in pairs(value) do \
              if type(f) == 'function' then names[#names + 1] = {name, member} end \
            end \
          end \
        end \
        for at, path in ipairs(names) do names[at] = table.concat(path, '.') end \
        return table.concat(names, ' ')";
    let server = Server::start(&["--lua-memory-limit", "1mb"]);
    let mut client = server.connect();
    let names = client.cmd(&["EVAL", NAMES, "0"]).text();
    assert!(
        names.contains("_G.pcall") && names.contains("coroutine.resume"),
        "{names}"
    );
    let digest = client
        .cmd(&["SCRIPT", "LOAD", include_str!("full_heap.lua")])
        .text();
    // A script starts at depth 1, and Lua's limit is 200. So the calls are at depths 1, 199
    // and 200.
    for (depth, how) in [("0", "direct"), ("197", "pcall"), ("199", "direct")] {
        let mut replies = Vec::new();
        for (library, name) in names.split(' ').filter_map(|name| name.split_once('.')) {
            for case in ["1", "2", "3", "4", "5"] {
                client.send(&["EVALSHA", &digest, "0", library, name, depth, case, how]);
                let reply = client.try_receive();
                let reply = reply
                    .unwrap_or_else(|error| panic!("{library}.{name} at depth {depth}: {error}"));
                replies.push(reply.to_string());
            }
        }
        assert!(
            replies.iter().any(|reply| reply == "1"),
            "no call succeeded at depth {depth}"
        );
        assert!(
            replies
                .iter()
                .any(|reply| reply.contains("not enough memory")),
            "depth {depth}"
        );
        let panicked = replies
            .iter()
            .find(|reply| reply.contains("internal error"));
        assert_eq!(panicked, None, "depth {depth}");
    }
    assert_eq!(
        client
            .cmd(&["EVAL", "return #string.rep('x', 100000)", "0"])
            .integer(),
        100_000
    );
}

/// Runs each script under a memory limit of 8 MB, and checks its reply and the memory of the
/// process.
fn assert_bounded(cases: &[(&str, &str)]) -> Server {
    let server = Server::start(&["--lua-memory-limit", "8mb"]);
    let mut client = server.connect();
    let before_bytes = peak_bytes(&server);
    for (script, expected) in cases {
        let reply = client.cmd(&["EVAL", script, "0"]).to_string();
        assert!(reply.contains(expected), "{script}: {reply:.200}");
        let grown_bytes = peak_bytes(&server) - before_bytes;
        assert!(
            grown_bytes < GROWTH_MAX_BYTES,
            "{script}: {grown_bytes} bytes"
        );
    }
    server
}

#[test]
fn one_string_as_many_arguments_is_not_copied_without_bound() {
    let calls = [
        "redis.call('PING', unpack(many))",
        "redis.pcall('PING', unpack(many))",
        "redis.acl_check_cmd('PING', unpack(many))",
        "string.format(('%d'):rep(3000), unpack(many, 1, 3000))",
        "cmsgpack.pack(unpack(many))",
        "struct.pack(('s'):rep(7000), unpack(many))",
        "long:gsub('.+', ('%0'):rep(7000))",
        "long:gsub('.', function() return long end)",
    ];
    let scripts = calls.map(|call| format!("{MANY} {call}"));
    assert_bounded(
        &scripts
            .each_ref()
            .map(|script| (script.as_str(), "not enough memory")),
    );
}

#[test]
fn replies_of_each_type_respect_the_limit_of_clients() {
    let server = Server::start(&["--maxmemory-clients", "16mb"]);
    let before_bytes = peak_bytes(&server);
    for element in [
        "{err=s}",
        "{ok=s}",
        "{big_number=s}",
        "{verbatim_string={format='txt', string=s}}",
    ] {
        let script = format!(
            "local s, t = ('1'):rep(2^21), {{}} for i = 1, 100 do t[i] = {element} end return t"
        );
        let mut client = server.connect().hello3();
        client.send(&["EVAL_RO", &script, "0"]);
        // The server replies with an error, or evicts the client.
        assert!(
            client
                .try_receive()
                .ok()
                .is_none_or(|reply| reply.is_error()),
            "{element}"
        );
        let grown_bytes = peak_bytes(&server) - before_bytes;
        assert!(
            grown_bytes < GROWTH_MAX_BYTES,
            "{element}: {grown_bytes} bytes"
        );
    }
}

#[test]
fn a_long_log_line_is_cut() {
    let script =
        format!("{MANY} redis.log(0, unpack(many)) redis.log(3, unpack(many)) return 'done'");
    let server = assert_bounded(&[(&script, "done")]);
    let line = format!("script: {}...", "0".repeat(4096));
    wait_until("the line is logged", || server.output().contains(&line));
}

#[test]
fn memory_outside_of_the_heap_does_not_add_up() {
    let nested = "local long = ('x'):rep(2^20) \
        local function f(depth) if depth > 0 then long:gsub('^x', function() f(depth - 1) end) end end \
        f(195) return 'done'";
    // The large table makes collections rare.
    let caught = "local kept, name = {}, ('x'):rep(60000) for at = 1, 2^17 do kept[at] = at end collectgarbage() \
        local function f() return _G[name] end for _ = 1, 3000 do pcall(f) end return 'done'";
    let nested_results = "local long = ('x'):rep(2^20) .. 'y' \
        local function f() return (long:gsub('y', f)) end return f()";
    let long_error = "local name = ('x'):rep(2^20) for _ = 1, 400 do pcall(function() return _G[name] end) \
        collectgarbage() end return 'done'";
    assert_bounded(&[
        (nested, "done"),
        (nested_results, "not enough memory"),
        (caught, "done"),
        (long_error, "done"),
    ]);
}

#[test]
fn garbage_does_not_interrupt_a_function_at_the_nesting_limit() {
    let deep = "for _ = 1, 100 do pcall(string.find, 'x', 'x') pcall(redis.call, 'PING') end";
    let script = format!(
        "{NEST} for _ = 1, 10 do for _ = 1, 1000 do pcall(string.rep) end nest(197, function() {deep} end) end \
        return 'done'"
    );
    assert_bounded(&[(&script, "done")]);
}

#[test]
fn names_and_descriptions_of_functions_are_bounded() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for (doublings, expected) in [(20, "longer than 64 KB"), (16, "limit of 4 MB")] {
        let library = format!(
            "#!lua name=l\nlocal text = 'x' for _ = 1, {doublings} do text = text .. text end \
            for at = 1, 100 do \
            redis.register_function{{function_name = 'f' .. at, description = text, callback = function() end}} end"
        );
        let reply = client.cmd(&["FUNCTION", "LOAD", &library]).to_string();
        assert!(reply.contains(expected), "{reply}");
    }
}

#[test]
fn a_reply_of_emptied_tables_has_a_time_limit() {
    let script = "local t = {} for at = 1, 2^18 do t[at] = at end for at = 1, 2^18 do t[at] = nil end \
        local reply = {map = t} for _ = 1, 20 do reply = {reply, reply} end return reply";
    let server = Server::start(&[]);
    let mut client = server.connect();
    // The limit is one of CPU time, which passes slowly on a busy machine.
    client.limit_reading(REPLY_LIMIT * 4);
    assert_eq!(
        client.cmd(&["EVAL", script, "0"]).to_string(),
        "-ERR the script's reply is too large"
    );
}

#[test]
fn compressed_payloads_count_with_their_full_size() {
    const STRING: u8 = 0;
    const FUNCTION: u8 = 245;
    for policy in ["noeviction", "allkeys-lru"] {
        let server = Server::start(&["--maxmemory", "32mb", "--maxmemory-policy", policy]);
        let mut client = server.connect();
        let before_bytes = peak_bytes(&server);
        let bomb = compressed_payload(STRING, 400);
        let restore: [&[u8]; 4] = [b"RESTORE", b"key", b"0", &bomb];
        assert!(
            client.cmd(&restore).to_string().starts_with("-OOM"),
            "{policy}"
        );
        client.check("MULTI", "OK");
        client.cmd(&restore);
        assert!(
            client.line("EXEC").to_string().starts_with("[-OOM"),
            "{policy}"
        );
        let refused = client.cmd(&[
            b"FUNCTION".as_slice(),
            b"RESTORE",
            &compressed_payload(FUNCTION, 400),
        ]);
        assert!(
            refused.to_string().contains("raise lua-memory-limit"),
            "{refused}"
        );
        assert!(
            peak_bytes(&server) - before_bytes < GROWTH_MAX_BYTES,
            "{policy}"
        );
        let fitting = compressed_payload(STRING, 10);
        assert_eq!(
            client
                .cmd(&[b"RESTORE".as_slice(), b"key", b"0", &fitting])
                .to_string(),
            "OK"
        );
    }
}

/// A server with a snapshot directory, whose only worker has got stuck in the last of these
/// commands.
fn stuck_server(lines: &[&str]) -> (Server, Client) {
    let flags = "--dir . --threads 1 --busy-reply-threshold 1 --shutdown-timeout 0 --enable-debug-command yes";
    let server = Server::start(&flags.split(' ').collect::<Vec<_>>());
    let mut client = server.connect();
    client.check("SET key value", "OK");
    for line in lines {
        client.send_line(line);
    }
    wait_until("the command holds its thread", || {
        server.output().contains("a new thread continues")
    });
    (server, client)
}

#[test]
fn a_shutdown_saves_without_a_worker_that_is_stuck() {
    let (mut server, _client) = stuck_server(&["DEBUG SLEEP 3600"]);
    assert!(server.terminate().success(), "{}", server.output());
    assert!(
        server.output().contains("saved 1 key ("),
        "{}",
        server.output()
    );
}

#[test]
fn a_shutdown_fails_if_a_stuck_worker_holds_keys() {
    let (mut server, _client) =
        stuck_server(&["MULTI", "SET key other", "DEBUG SLEEP 3600", "EXEC"]);
    assert_eq!(server.terminate().code(), Some(1));
    assert!(
        server.output().contains("exiting without a snapshot"),
        "{}",
        server.output()
    );
}

#[test]
fn a_compilation_has_a_time_limit() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let chain = format!("if a then {} end", "elseif a then ".repeat(400_000));
    assert!(
        client
            .cmd(&["SCRIPT", "LOAD", &chain])
            .to_string()
            .contains("takes too long to compile")
    );
    let long = format!(
        "local sum = 0\n{} return sum + #KEYS",
        "sum = sum + 1\n".repeat(10_000)
    );
    assert_eq!(client.cmd(&["EVAL", &long, "1", "key"]).integer(), 10_001);
    let errors = [&long, "local sum"].map(|start| {
        client
            .cmd(&["EVAL", &format!("{start} ("), "0"])
            .to_string()
    });
    assert!(
        errors[0].contains("user_script:10002: ") && errors[1].contains("user_script:1: "),
        "{errors:?}"
    );
    let escape = client
        .cmd(&[
            "EVAL",
            &format!("--{}\nreturn debug", "x".repeat(10_000)),
            "0",
        ])
        .to_string();
    assert!(
        escape.contains("nonexistent global variable 'debug'"),
        "{escape}"
    );
}

#[test]
fn sigterm_does_not_wait_for_an_endless_script() {
    let mut server = Server::start(&["--busy-reply-threshold", "20", "--shutdown-timeout", "3600"]);
    let mut client = start(&server, "while true do end");
    assert!(server.terminate().success());
    assert!(client.reply().to_string().contains("Script killed"));
}
