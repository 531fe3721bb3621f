//! The libraries, compared with Redis.
//!
//! redis-server 7.0.15 produced the expected results: type and text of each result, with `\x..` for
//! unprintable bytes, or `!` and the error.

mod bit;
mod cjson;
mod cmsgpack;
mod structs;

use crate::engine::Engine;
use crate::engine::tests::{MockHost, engine, run_on};
use larder_resp::reply::Proto;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop, prop_oneof};
use proptest::{prop_assert_eq, proptest};

/// Formats an expression's results as the tables show them.
const SHOW: &str = r"
local function show(...)
    local texts = {}
    for i = 1, select('#', ...) do
        local value = select(i, ...)
        texts[i] = type(value) .. '=' .. string.gsub(tostring(value), '.', function(c)
            local byte = string.byte(c)
            if byte < 32 or byte > 126 or byte == 92 then return string.format('\\x%02x', byte) end
        end)
    end
    return table.concat(texts, ';')
end";

/// The string that a script returns, or `!` and the text of its error.
fn run(engine: &mut Engine, script: &str) -> String {
    match run_on(engine, &mut MockHost::default(), script, Proto::Resp2) {
        Ok(reply) => {
            let (_, text) = reply.split_once('|').expect("a string");
            text.strip_suffix('|').expect("a string").to_owned()
        }
        Err(failure) => {
            let line = String::from_utf8_lossy(&failure.line);
            let text = line.strip_suffix(" script: sha, on @user_script:1.");
            format!("!{}", text.unwrap_or(&line).trim_start_matches("ERR "))
        }
    }
}

#[track_caller]
fn assert_results(rows: &[(&str, &str)]) {
    let mut engine = engine();
    let mut wrong = Vec::new();
    for (expression, expected) in rows {
        let script = format!("{} return show({expression})", SHOW.replace('\n', " "));
        let found = run(&mut engine, &script);
        if found != *expected {
            wrong.push(format!(
                "{expression}\n  found    {found}\n  expected {expected}"
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {}:\n{}",
        wrong.len(),
        rows.len(),
        wrong.join("\n")
    );
}

#[test]
fn settings_last_until_the_script_ends() {
    let mut engine = engine();
    let depth = "return tostring(cjson.encode_max_depth())";
    let change = format!("cjson.encode_max_depth(7) cjson.new().encode_max_depth(9) {depth}");
    assert_eq!(run(&mut engine, &change), "7");
    assert_eq!(run(&mut engine, depth), "1000");
}

#[test]
fn depth_is_limited_whatever_a_script_sets() {
    let mut engine = engine();
    for (script, expected) in [
        (
            "cjson.decode_max_depth(2000000000) return cjson.decode(string.rep('[', 100000))",
            "Found too many nested data structures (3001) at character 3001",
        ),
        (
            "cjson.decode_max_depth(2000000000) return cjson.decode(string.rep('{\"a\":', 100000))",
            "Found too many nested data structures (3001) at character 15001",
        ),
        (
            "cjson.encode_max_depth(2000000000) local t = {} t[1] = t return cjson.encode(t)",
            "Cannot serialise, excessive nesting (3001)",
        ),
        (
            "cjson.encode_max_depth(2000000000) local t = {} t.a = t return cjson.encode(t)",
            "Cannot serialise, excessive nesting (3001)",
        ),
        (
            "cmsgpack.unpack(string.rep('\\145', 100000))",
            super::cmsgpack::TOO_DEEP,
        ),
        (
            "cmsgpack.unpack(string.rep('\\129', 100000))",
            super::cmsgpack::TOO_DEEP,
        ),
        (
            "cmsgpack.unpack(string.rep('\\161a', 100000))",
            super::cmsgpack::TOO_MANY,
        ),
        (
            "struct.unpack(string.rep('c1', 100000), string.rep('a', 100000))",
            "stack overflow (too many results)",
        ),
    ] {
        let expected = format!("!user_script:1: {expected}");
        assert_eq!(run(&mut engine, script), expected, "{script}");
    }
    // The deepest allowed nesting works.
    let script = "cjson.decode_max_depth(3000) cjson.encode_max_depth(3000)
        local text = string.rep('{\"a\":', 2999) .. '[]' .. string.rep('}', 2999)
        return tostring(cjson.encode(cjson.decode(text)) == string.gsub(text, '%[%]', '{}'))";
    assert_eq!(run(&mut engine, script), "true");
}

#[test]
fn output_is_limited() {
    let mut engine = engine();
    engine.set_limit(1 << 20);
    let script =
        "local part = string.rep('a', 1024) local t = {} for i = 1, 1100 do t[i] = part end ";
    for expression in [
        "cjson.encode(t)",
        "cjson.encode({a = t, b = {a = t}})",
        "cmsgpack.pack(t)",
        "cmsgpack.pack({a = t})",
        "cmsgpack.pack(unpack(t))",
        "struct.pack(string.rep('c0', 1100), unpack(t))",
        "(function() cjson.encode_sparse_array(false, 0) return cjson.encode({[2147483647] = 1}) end)()",
    ] {
        assert_eq!(
            run(&mut engine, &format!("{script} return {expression}")),
            "!user_script:1: not enough memory: raise lua-memory-limit",
            "{expression}"
        );
    }
}

#[test]
fn long_calls_can_be_interrupted() {
    let mut engine = engine();
    let mut outcome = |expression| {
        // The loop ends just behind a checkpoint, so the hook makes none during the rest.
        let many = "local t = {} for i = 1, 5000 do t[i] = {} end";
        let script = format!("{many} redis.call('stop soon') local _ = {expression} return 'done'");
        run(&mut engine, &script)
    };
    assert_eq!(outcome("cjson.encode({})"), "done");
    for expression in [
        "cjson.encode(t)",
        "cjson.encode({a = t})",
        "cjson.decode('[' .. string.rep('[],', 5000) .. '1]')",
        "cmsgpack.pack(t)",
        "cmsgpack.pack({a = t})",
        "cmsgpack.unpack(string.rep('\\144', 5000))",
        "struct.pack(string.rep('x', 5000))",
        "struct.unpack(string.rep('x', 5000), string.rep('x', 5000))",
        "struct.size(string.rep('x', 5000))",
        "table.insert(t, 1, 0)",
        "table.remove(t, 1)",
        "('x'):rep(9000):gsub('x', {})",
        "('x'):rep(2000):find('.-y')",
    ] {
        assert_eq!(outcome(expression), "!killed", "{expression}");
    }
}

/// A value that both libraries preserve.
#[derive(Clone, Debug, PartialEq)]
enum Tree {
    Boolean(bool),
    Number(i32),
    Text(Vec<u8>),
    Array(Vec<Tree>),
    Object(Vec<(Vec<u8>, Tree)>),
}

fn trees() -> impl Strategy<Value = Tree> {
    let leaf = prop_oneof![
        any::<bool>().prop_map(Tree::Boolean),
        any::<i32>().prop_map(Tree::Number),
        prop::collection::vec(any::<u8>(), 0..40).prop_map(Tree::Text),
        Just(Tree::Array(Vec::new())),
    ];
    leaf.prop_recursive(5, 60, 8, |inner| {
        let pair = (prop::collection::vec(any::<u8>(), 0..6), inner.clone());
        prop_oneof![
            prop::collection::vec(inner, 1..20).prop_map(Tree::Array),
            prop::collection::vec(pair, 1..20).prop_map(Tree::Object),
        ]
    })
}

/// A string in Lua's syntax.
fn literal(bytes: &[u8]) -> String {
    let escapes: String = bytes.iter().map(|byte| format!("\\{byte}")).collect();
    format!("'{escapes}'")
}

/// The value in Lua's syntax.
fn to_lua(tree: &Tree) -> String {
    let fields: Vec<String> = match tree {
        Tree::Boolean(is_true) => return is_true.to_string(),
        Tree::Number(number) => return number.to_string(),
        Tree::Text(text) => return literal(text),
        Tree::Array(items) => items.iter().map(to_lua).collect(),
        Tree::Object(pairs) => {
            let field =
                |(key, item): &(Vec<u8>, Tree)| format!("[{}] = {}", literal(key), to_lua(item));
            pairs.iter().map(field).collect()
        }
    };
    format!("{{{}}}", fields.join(", "))
}

const SAME: &str = "
    local function same(a, b)
        if type(a) ~= 'table' or type(b) ~= 'table' then return a == b end
        for key, value in pairs(a) do if not same(value, b[key]) then return false end end
        for key in pairs(b) do if a[key] == nil then return false end end
        return true
    end
    return tostring(same(a, cjson.decode(cjson.encode(a))) and same(a, cmsgpack.unpack(cmsgpack.pack(a))))";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn values_are_preserved(tree in trees()) {
        let script = format!("local a = {} {SAME}", to_lua(&tree));
        prop_assert_eq!(run(&mut engine(), &script), "true");
    }

    #[test]
    fn any_input_returns(bytes: Vec<u8>, format: Vec<u8>) {
        let calls = "
            pcall(cjson.decode, bytes)
            pcall(cmsgpack.unpack, bytes)
            pcall(struct.unpack, format, bytes)
            pcall(struct.size, format)
            pcall(struct.pack, format, 1, 2, bytes, 4, bytes)
            return 'done'";
        let script = format!("local bytes, format = {}, {} {calls}", literal(&bytes), literal(&format));
        prop_assert_eq!(run(&mut engine(), &script), "done");
    }
}
