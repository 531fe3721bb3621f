//! The subcommands of ACL that change no user.

use std::fmt::Write;
use std::sync::Arc;

use crate::acl::check::{Denied, denial};
use crate::core::context::Cx;
use crate::core::registry;
use crate::core::spec::category;
use crate::reply_parts::{write_integer, write_strings, write_text};
use larder_base::clock::{UnixTime, millis};
use larder_base::num::parse_i64;
use larder_base::rng::fill_secret;
use larder_hub::security::denials::{DenialEntry, DenialReason};
use larder_hub::security::user::{Selector, User};
use larder_hub::security::users::UserSources;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;

const GENPASS_DEFAULT_BITS: i64 = 256;
const GENPASS_MAX_BITS: i64 = 4096;
/// Entries that ACL LOG shows without a count.
const LOG_DEFAULT_COUNT: i64 = 10;

pub(super) fn whoami(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let user = cx.session.client.labels().user;
    cx.reply.bulk_str(&user);
    Ok(())
}

pub(super) fn cat(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let Some(name) = args.get(2) else {
        cx.reply.array(category::NAMES.len());
        for (_, name) in category::NAMES {
            cx.reply.bulk_str(name);
        }
        return Ok(());
    };
    if args.len() > 3 {
        return Err(Error::bad_subcommand("acl", &args[1]));
    }
    let Some(category) = category::by_name(name) else {
        return Err(Error::err(format_args!(
            "Unknown category '{}'",
            String::from_utf8_lossy(name)
        )));
    };
    let mark = cx.reply.deferred_array();
    let mut count = 0;
    for entry in registry::table()
        .all()
        .iter()
        .filter(|entry| entry.spec.categories & category != 0)
    {
        cx.reply.bulk_str(&entry.full_name);
        count += 1;
    }
    cx.reply.close_array(mark, count);
    Ok(())
}

pub(super) fn users(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let users = cx.hub.security.users.read(UserSources::all);
    cx.reply.array(users.len());
    for name in users.keys() {
        cx.reply.bulk_str(name);
    }
    Ok(())
}

pub(super) fn list(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let users = cx.hub.security.users.read(UserSources::all);
    cx.reply.array(users.len());
    for (name, user) in &users {
        cx.reply.bulk_str(&format!("user {name} {user}"));
    }
    Ok(())
}

fn find_user(cx: &Cx<'_>, name: &[u8]) -> Option<Arc<User>> {
    cx.hub.security.users.get(std::str::from_utf8(name).ok()?)
}

pub(super) fn getuser(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let Some(user) = find_user(cx, &args[2]) else {
        cx.reply.null();
        return Ok(());
    };
    let reply = &mut *cx.reply;
    let flags = user.flags();
    reply.map(6);
    reply.bulk_str("flags");
    reply.set(flags.len());
    for flag in &flags {
        reply.bulk_str(flag);
    }
    reply.bulk_str("passwords");
    write_strings(reply, &user.passwords);
    write_selector(reply, &user.root);
    reply.bulk_str("selectors");
    reply.array(user.selectors.len());
    for selector in &user.selectors {
        reply.map(3);
        write_selector(reply, selector);
    }
    Ok(())
}

fn write_selector(reply: &mut Reply, selector: &Selector) {
    let [commands, keys, channels] = selector.rules();
    write_text(reply, "commands", commands);
    write_text(reply, "keys", keys);
    write_text(reply, "channels", channels);
}

pub(super) fn dryrun(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let not_found = |kind: &str, name| {
        Error::err(format_args!(
            "{kind} '{}' not found",
            String::from_utf8_lossy(name)
        ))
    };
    let user = find_user(cx, &args[2]).ok_or_else(|| not_found("User", &args[2]))?;
    let request = args.from_index(3);
    registry::table()
        .resolve_name(request)
        .map_err(|_| not_found("Command", &args[3]))?;
    let command = registry::table().resolve(request)?;
    let action = match denial(&user, command, request) {
        None => {
            cx.reply.ok();
            return Ok(());
        }
        Some(Denied {
            reason: DenialReason::Command,
            ..
        }) => {
            format!("run the '{}' command", command.full_name)
        }
        Some(Denied { reason, at }) => {
            format!(
                "access the '{}' {}",
                String::from_utf8_lossy(&request[at]),
                reason.name()
            )
        }
    };
    cx.reply.bulk_str(&format!(
        "User {} has no permissions to {action}",
        user.name
    ));
    Ok(())
}

pub(super) fn genpass(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() > 3 {
        return Err(Error::bad_subcommand("acl", &args[1]));
    }
    let bits = args
        .get(2)
        .map_or(Some(GENPASS_DEFAULT_BITS), parse_i64)
        .ok_or(Error::NotAnInteger)?;
    if !(1..=GENPASS_MAX_BITS).contains(&bits) {
        return Err(Error::err(format_args!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {GENPASS_MAX_BITS}"
        )));
    }
    let mut digits = vec![0; (bits as usize).div_ceil(4)];
    let mut password = String::new();
    fill_secret(&mut digits).ok_or(Error::Fixed("ERR the system provides no random numbers"))?;
    for digit in &digits {
        let _ = write!(password, "{:x}", digit & 15);
    }
    cx.reply.bulk_str(&password);
    Ok(())
}

pub(super) fn log(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() > 3 {
        return Err(Error::bad_subcommand("acl", &args[1]));
    }
    let mut log = cx.hub.security.denials.lock();
    if args
        .get(2)
        .is_some_and(|word| word.eq_ignore_ascii_case(b"reset"))
    {
        log.entries.clear();
        cx.reply.ok();
        return Ok(());
    }
    let count = args
        .get(2)
        .map_or(Some(LOG_DEFAULT_COUNT), parse_i64)
        .ok_or(Error::NotAnInteger)?;
    let entries = log.entries.iter().take(count.max(0) as usize);
    cx.reply.array(entries.len());
    for entry in entries {
        write_entry(cx.reply, entry, cx.unix_time());
    }
    Ok(())
}

fn write_entry(reply: &mut Reply, entry: &DenialEntry, now: UnixTime) {
    let denial = &entry.denial;
    reply.map(10);
    write_integer(reply, "count", entry.count as i64);
    write_text(reply, "reason", denial.reason.name());
    write_text(reply, "context", denial.context);
    write_text(reply, "object", &denial.object);
    write_text(reply, "username", &denial.user);
    reply.bulk_str("age-seconds");
    reply.double(millis(now.since(entry.updated_at)) as f64 / 1e3);
    write_text(reply, "client-info", entry.client.trim_end());
    write_integer(reply, "entry-id", entry.id as i64);
    let created_ms = entry.created_at.as_millis();
    write_integer(reply, "timestamp-created", created_ms as i64);
    let updated_ms = entry.updated_at.as_millis();
    write_integer(reply, "timestamp-last-updated", updated_ms as i64);
}
