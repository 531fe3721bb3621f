//! The rule of the sandbox: no script holds a userdata other than `cjson.null`, or a value of
//! another run. The fuzz target `sandbox` checks it for any mix of stops, errors and full heaps.

use support::client::Client;
use support::server::{Server, wait_until};

/// Defines `with(count, value, f)`, which calls `f` with this many copies of a value. `unpack` ends
/// at 7,997.
const WITH: &str = "local function with(count, value, f, ...) \
      local missing, v = count - select('#', ...), value \
      if missing == count then return with(count, v, f, unpack(copies(v), 1, math.min(count, 7997))) end \
      if missing >= 20 then return with(count, v, f, v, v, v, v, v, v, v, v, v, v, v, v, v, v, v, v, v, v, v, v, ...) end \
      if missing > 0 then return with(count, v, f, v, ...) end \
      local result = f(...) return result \
    end";
const COPIES: &str =
    "local function copies(v) local t = {} for at = 1, 7997 do t[at] = v end return t end";

fn eval(client: &mut Client, script: &str) -> String {
    client
        .cmd(&["EVAL", &format!("{COPIES} {WITH} {script}"), "0"])
        .to_string()
}

#[test]
fn the_globals_lead_to_no_userdata_but_null() {
    const WALK: &str = "local seen, found = {}, {} \
        local function walk(value, path) \
          if type(value) == 'userdata' then found[#found + 1] = path end \
          if type(value) ~= 'table' or seen[value] then return end \
          seen[value] = true \
          walk(getmetatable(value), path .. ' metatable') \
          for key, member in pairs(value) do walk(key, path .. ' key') walk(member, path .. '.' .. tostring(key)) end \
        end \
        walk(_G, '_G') walk(getmetatable(''), 'strings') walk(getmetatable(cjson.null), 'null') \
        return found";
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(eval(&mut client, WALK), r#"["_G.cjson.null"]"#);
    let library = format!("#!lua name=l\nredis.register_function('walk', function() {WALK} end)");
    client.cmd(&["FUNCTION", "LOAD", &library]);
    client.check("FCALL walk 0", r#"["_G.cjson.null"]"#);
}

#[test]
fn a_kill_leaves_the_variables_of_a_function_alone() {
    let library = "#!lua name=l\nlocal peek \
        redis.register_function('spin', function() \
          local a, b, c, d = 1, 2, 3, 4 peek = function() return {a, b, c, d} end while true do end end) \
        redis.register_function('late', function() return peek() end)";
    let server = Server::start(&["--threads", "1", "--busy-reply-threshold", "20"]);
    let mut client = server.connect();
    client.cmd(&["FUNCTION", "LOAD", library]);
    client.send_line("FCALL spin 0");
    wait_until("the function is killed", || {
        !server.connect().line("FUNCTION KILL").is_error()
    });
    assert!(client.reply().to_string().contains("Script killed"));
    client.check("FCALL late 0", "[1, 2, 3, 4]");
}

/// Counted from the top of the stack, the positions from 10,000 on would mean Lua's registry,
/// globals and upvalues.
#[test]
fn functions_read_their_own_arguments_however_many() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for (function, value, expected) in [
        ("math.max", "'7'", "7"),
        ("math.max", "false", "number expected, got boolean"),
        ("rawget", "false", "table expected, got boolean"),
        ("pairs", "false", "table expected, got boolean"),
        ("string.rep", "2", "\"22\""),
        ("cjson.encode", "false", "expected 1 argument"),
        ("cjson.new().decode", "false", "expected 1 argument"),
    ] {
        for count in [7950, 8001, 10_000, 10_002, 10_003] {
            let reply = eval(
                &mut client,
                &format!("return with({count}, {value}, {function})"),
            );
            assert!(
                reply == expected || reply.starts_with('-') && reply.contains(expected),
                "{function} with {count}: {reply}"
            );
        }
    }
}

#[test]
fn commands_take_any_number_of_arguments() {
    for server in [Some(Server::start(&[])), Server::start_redis(&[])]
        .into_iter()
        .flatten()
    {
        let mut client = server.connect();
        client.check("SET exists 1", "OK");
        for count in [7000, 7001, 8000, 10_000, 10_003, 12_000] {
            for function in ["redis.call", "redis.pcall"] {
                let reply = eval(
                    &mut client,
                    &format!("return with({count}, 'exists', {function})"),
                );
                assert_eq!(reply, (count - 1).to_string(), "{function}");
            }
        }
        assert_eq!(
            eval(
                &mut client,
                "return with(12000, 'exists', redis.acl_check_cmd)"
            ),
            "1"
        );
        let ordered = "with(12000, 5, function(...) redis.call('RPUSH', 'list', 'a', 'b', ...) end) \
            return redis.call('LRANGE', 'list', 0, 2)";
        assert_eq!(eval(&mut client, ordered), r#"["a", "b", "5"]"#);
        for script in [
            "return with(12000, nil, redis.call)",
            "return redis.call(cjson.null, {'PING'}, 1)",
        ] {
            let reply = eval(&mut client, script);
            assert!(
                reply.contains("arguments must be strings or integers"),
                "{reply}"
            );
        }
    }
}

#[test]
fn each_run_has_its_own_keys_and_arguments() {
    let server = Server::start(&["--threads", "1"]);
    let mut client = server.connect();
    let leave = "KEYS.left = ARGV setmetatable(ARGV, {__index = function() return 'left' end})";
    for reach in [
        "_G[name]",
        "rawget(_G, name)",
        "loadstring('return ' .. name)()",
    ] {
        client.cmd(&["EVAL", leave, "1", "secret", "secret"]);
        let look = format!(
            "local function get(name) return {reach} end \
            return {{next(get('KE' .. 'YS')) or 'none', get('AR' .. 'GV')[1] or 'none'}}"
        );
        assert_eq!(
            client.cmd(&["EVAL", &look, "0"]).to_string(),
            r#"["none", "none"]"#
        );
    }
}

/// The first library leaves so much in the interpreter that a new one loads the second library.
#[test]
fn a_function_never_runs_the_code_of_another_library() {
    let server = Server::start(&["--threads", "1", "--lua-memory-limit", "1mb"]);
    let mut client = server.connect();
    let large = "#!lua name=a\nlocal t = {} for at = 1, 2^15 do t[at] = at end \
        redis.register_function('large', function() return #t end)";
    let small = "#!lua name=b\nredis.register_function('small', function() return 1 end)";
    let payload =
        larder::rdb::function_dump::write([large.as_bytes(), small.as_bytes()].into_iter());
    assert_eq!(
        client
            .cmd(&[b"FUNCTION".as_slice(), b"RESTORE", &payload])
            .to_string(),
        "OK"
    );
    client.check_all("FCALL large 0 => 32768\nFCALL small 0 => 1\nFCALL large 0 => 32768");
}
