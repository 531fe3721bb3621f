//! The shebang line of a script, which declares its flags: `#!lua flags=no-writes,allow-oom`.

use crate::core::registry::Command;
use crate::core::spec::handling::ScriptSource;
use crate::scripting::interpreter_cache::parse_digest;
use larder_hub::Hub;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_script::functions::flags::ScriptFlags;

/// Parses a script's shebang line. Returns the flags and the offset of the code, which includes the
/// line's end so that line numbers stay correct.
///
/// # Errors
/// The line is malformed, or names an unknown engine, option or flag.
pub(crate) fn parse_shebang(body: &[u8]) -> Result<(ScriptFlags, usize), Error> {
    if !body.starts_with(b"#!") {
        return Ok((ScriptFlags::EVAL_COMPAT, 0));
    }
    let Some(end) = memchr::memchr(b'\n', body) else {
        return Err(Error::Fixed("ERR Invalid script shebang"));
    };

    let mut flags = ScriptFlags::default();
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let mut words = body[..end]
        .split(|byte| byte.is_ascii_whitespace())
        .filter(|word| !word.is_empty());
    let engine = words.next().unwrap_or_default();
    if engine != b"#!lua" {
        return Err(Error::err(format_args!(
            "Unexpected engine in script shebang: {}",
            text(engine)
        )));
    }

    for word in words {
        let Some(names) = word.strip_prefix(b"flags=") else {
            return Err(Error::err(format_args!(
                "Unknown lua shebang option: {}",
                text(word)
            )));
        };
        if names.is_empty() {
            continue;
        }
        for flag in names.split(|byte| *byte == b',') {
            let unknown = || {
                Error::err(format_args!(
                    "Unexpected flag in script shebang: {}",
                    text(flag)
                ))
            };
            flags.add(ScriptFlags::from_name(flag).ok_or_else(unknown)?);
        }
    }

    Ok((flags, end))
}

/// Whether a request runs a script or function with the flag `no-writes`.
pub(crate) fn declares_no_writes(hub: &Hub, command: &Command, args: Args<'_>) -> bool {
    let Some(target) = args.get(1) else {
        return false;
    };
    let of_body =
        |body: &[u8]| parse_shebang(body).is_ok_and(|(flags, _)| flags.has(ScriptFlags::NO_WRITES));
    match command.spec.script {
        Some(ScriptSource::Body) => of_body(target),
        Some(ScriptSource::Digest) => parse_digest(target).is_some_and(|digest| {
            hub.scripting
                .cache
                .find(&digest)
                .is_some_and(|script| of_body(&script.body))
        }),
        Some(ScriptSource::Function) => {
            let libraries = hub.scripting.functions.current();
            let function = libraries
                .find(target)
                .and_then(|(library, at)| library.functions.get(at));
            function.is_some_and(|function| function.flags.has(ScriptFlags::NO_WRITES))
        }
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::parse_shebang;
    use larder_script::functions::flags::ScriptFlags;

    #[test]
    fn the_shebang_line_declares_flags() {
        assert_eq!(
            parse_shebang(b"return 1"),
            Ok((ScriptFlags::EVAL_COMPAT, 0))
        );
        let (flags, at) =
            parse_shebang(b"#!lua flags=no-writes,allow-oom\nreturn 1").expect("it is well formed");
        assert_eq!(
            flags.names().collect::<Vec<_>>(),
            ["no-writes", "allow-oom"]
        );
        assert_eq!(at, 31);
        assert_eq!(
            parse_shebang(b"#!lua flags=\nreturn 1"),
            Ok((ScriptFlags::default(), 12))
        );
        let error = |body: &[u8]| parse_shebang(body).expect_err("it is refused").to_string();
        assert_eq!(error(b"#!lua"), "ERR Invalid script shebang");
        assert_eq!(
            error(b"#!ruby x\n"),
            "ERR Unexpected engine in script shebang: #!ruby"
        );
        assert_eq!(error(b"#!lua x=1\n"), "ERR Unknown lua shebang option: x=1");
        assert_eq!(
            error(b"#!lua flags=No-Writes\n"),
            "ERR Unexpected flag in script shebang: No-Writes"
        );
        assert_eq!(
            error(b"#!lua flags=a\n"),
            "ERR Unexpected flag in script shebang: a"
        );
    }
}
