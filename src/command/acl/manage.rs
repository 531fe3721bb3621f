//! The subcommands of ACL that change users. A cluster node proposes the change, and replies when
//! it has it.

use std::sync::Arc;

use crate::acl::{revocation, rules, sources};
use crate::agreed::{self, Entries, Plan, Urgency};
use crate::core::context::Cx;
use crate::core::session::Closing;
use larder_base::sort::ColdSort;
use larder_hub::events::action::{Action, Cause};
use larder_hub::security::reloads::Reloaded;
use larder_hub::security::user::{DEFAULT_USER, User};
use larder_hub::security::users::{UserSources, must_disconnect};
use larder_resp::args::Args;
use larder_resp::error::Error;

/// New states of users; `None` deletes one.
type Changes = Vec<(String, Option<User>)>;

pub(super) fn setuser(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let name = rules::user_name(&args[2]).map_err(Error::err)?;
    let initial = cx.worker.config().acl_pubsub_default;
    let has_password = !cx.hub.config.load().requirepass.expose().is_empty();
    let plan = |users: &UserSources| {
        let user = rules::apply(
            name,
            users.get(name).as_deref(),
            args.from_index(3).iter(),
            initial,
        )
        .map_err(Error::err)?;
        if name == DEFAULT_USER && user.is_open() && has_password {
            return Err(Error::Fixed(
                "ERR The 'default' user needs a password while requirepass is set; clear that with CONFIG SET first",
            ));
        }
        Ok(vec![(name.to_owned(), Some(user))])
    };
    let sets_passwords = args.from_index(3).iter().any(rules::sets_passwords);
    change(cx, sets_passwords, plan)?;
    cx.hub.record_action(
        &cx.session.client,
        Action::new(Cause::AclSetUser, 1),
        || [name],
    );
    cx.reply.ok();
    Ok(())
}

pub(super) fn deluser(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let mut names: Vec<&str> = args
        .from_index(2)
        .iter()
        .filter_map(|name| std::str::from_utf8(name).ok())
        .collect();
    if names.contains(&DEFAULT_USER) {
        return Err(Error::Fixed("ERR The 'default' user cannot be removed"));
    }
    names.cold_sort();
    names.dedup();
    let plan = |users: &UserSources| {
        Ok(names
            .iter()
            .filter(|name| users.get(name).is_some())
            .map(|name| ((*name).to_owned(), None))
            .collect())
    };
    let count = change(cx, false, plan)?;
    if count > 0 {
        cx.hub.record_action(
            &cx.session.client,
            Action::new(Cause::AclDelUser, count),
            || names,
        );
    }
    cx.reply.integer(count as i64);
    Ok(())
}

/// Applies the changes that `plan` makes of the present users. Returns their number. A revocation
/// fits also if the users of a cluster have filled their budget. `sets_passwords` says whether the
/// command has a rule for passwords.
fn change(
    cx: &mut Cx<'_>,
    sets_passwords: bool,
    plan: impl Fn(&UserSources) -> Result<Changes, Error>,
) -> Result<usize, Error> {
    let hub = cx.hub;
    let count = if hub.cluster.is_enabled() {
        propose(cx, sets_passwords, plan)?
    } else {
        sources::change(hub, cx.session.client.id, |users| {
            let changes = plan(users)?;
            let count = changes.len();
            for (name, user) in changes {
                match user {
                    Some(user) => users.local.insert(name, Arc::new(user)),
                    None => users.local.remove(&name),
                };
            }
            Ok::<_, Error>(count)
        })?
    };
    notice_change(cx);
    Ok(count)
}

/// Applies the new users to the rest of this batch, and to the connection that has changed them.
fn notice_change(cx: &mut Cx<'_>) {
    cx.worker.users_version = cx.hub.security.users.version();
    let Some(earlier) = &cx.session.login.user else {
        return;
    };
    if must_disconnect(
        &cx.session.client,
        earlier,
        cx.hub.security.users.get(&earlier.name).as_deref(),
    ) {
        cx.session.closing = Some(Closing::AfterReply);
    }
}

fn propose(
    cx: &mut Cx<'_>,
    sets_passwords: bool,
    plan: impl Fn(&UserSources) -> Result<Changes, Error>,
) -> Result<usize, Error> {
    agreed::carry_out(cx, agreed::USERS, |cx| {
        let users = cx.hub.security.users.read(UserSources::clone);
        let mut entries = Entries::new();
        let mut urgency = Urgency::LockOut;
        for (name, user) in plan(&users)? {
            urgency = urgency.min(revocation::urgency(
                users.get(&name).as_deref(),
                user.as_ref(),
            ));
            // After ACL SAVE, the next start would find the user in the file.
            let is_local = users.local.contains_key(&name) || users.configured.contains_key(&name);
            // In the slot table, the password of `requirepass` would outlive its next change.
            let keeps_local_passwords =
                name == DEFAULT_USER && !sets_passwords && !users.has_agreed_passwords();
            let text = match user {
                Some(user) if keeps_local_passwords => {
                    Some(sources::rules_with_local_passwords(user))
                }
                Some(user) => Some(user.to_string()),
                None => is_local.then(String::new),
            };
            entries.push((name, text.map(|text| text.into_bytes().into())));
        }
        Ok(Plan { entries, urgency })
    })
}

fn aclfile(cx: &Cx<'_>) -> Result<String, Error> {
    Some(cx.hub.config.load().aclfile.clone()).filter(|path| !path.is_empty()).ok_or(Error::Fixed(
        "ERR This Redis instance is not configured to use an ACL file. Start the server with --aclfile.",
    ))
}

pub(super) fn load(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let path = aclfile(cx)?;
    let loaded = sources::load(cx.hub, cx.session.client.id);
    cx.hub
        .security
        .reloads
        .record(Reloaded::Users, loaded)
        .map_err(|why| Error::err(format_args!("{why}. The users are unchanged")))?;
    notice_change(cx);
    cx.hub
        .record_action(&cx.session.client, Action::new(Cause::AclLoad, 1), || {
            [path]
        });
    cx.reply.ok();
    Ok(())
}

pub(super) fn save(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    sources::save_file(cx.hub, &aclfile(cx)?).map_err(Error::err)?;
    cx.reply.ok();
    Ok(())
}
