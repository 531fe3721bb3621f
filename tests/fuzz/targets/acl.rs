//! Fuzz target: `aclfile` and the rules of ACL SETUSER. Each accepted user survives writing and
//! reading, so files and the slot table never change its permissions.

use larder::command::acl::{rules, sources};
use larder::command::families;
use larder::config::choices::InitialChannels;

pub fn run(input: &[u8]) {
    families::table();
    let from_file = sources::parse_file(&String::from_utf8_lossy(input), InitialChannels::All)
        .unwrap_or_default();
    let from_command = rules::apply(
        "ann",
        None,
        input.split(|byte| *byte == b'\n'),
        InitialChannels::None,
    )
    .ok();
    for user in from_file.values().map(|user| &**user).chain(&from_command) {
        let text = user.to_string();
        assert_eq!(
            rules::parse(&user.name, &text, InitialChannels::None).as_ref(),
            Ok(user),
            "{text}"
        );
    }
}
