//! Logins between nodes. A gateway logs in at the client ports of the other nodes. A node that would refuse them takes
//! no slots, because all requests for these would fail.
//!
//! Each node with a gateway announces digests of its login by gossip, and the others compare them with their users.

use crate::hub::security::user::{User, password_hash};
use crate::hub::security::users::UserSources;
use crate::peer::node::Node;

/// Stands for the login of a gateway that sends no password.
const ANONYMOUS: &str = "-";
/// Hex digits of a digest.
const DIGEST_DIGITS: usize = 16;

fn digest(text: &str) -> String {
    password_hash(text.as_bytes())[..DIGEST_DIGITS].to_owned()
}

/// Announces the login of this node. Returns whether this node refuses the logins of most members with slots.
pub(super) fn check(node: &Node) -> bool {
    let config = node.hub().config.load();
    let own = match config.node_login() {
        _ if config.gateway_port == 0 => String::new(),
        None => ANONYMOUS.to_owned(),
        Some((user, password)) => format!("{}:{}", digest(user), digest(&password_hash(password.as_bytes()))),
    };
    let table = node.ownership().table();
    let view = node.gossip().view().borrow().clone();
    let others = view.alive().filter(|peer| peer.id != node.id() && !peer.metadata.login.is_empty());
    let members = others.filter(|peer| {
        table.current_member(peer.id, peer.incarnation).is_some_and(|member| member.weight > 0)
    });
    let (accepted, refused): (Vec<_>, Vec<_>) = members.partition(|peer| accepts(node, &peer.metadata.login));
    let refuses_logins = refused.len() > accepted.len();
    node.gossip().update_metadata(|metadata| {
        metadata.login = own;
        metadata.refuses_logins = refuses_logins;
    });
    refuses_logins
}

fn accepts(node: &Node, login: &str) -> bool {
    let users = &node.hub().security.users;
    let Some((name, password)) = login.split_once(':') else { return users.default_user().is_open() };
    let has_password =
        |user: &User| user.has_no_password || user.passwords.iter().any(|hash| digest(hash) == password);
    users
        .read(UserSources::all)
        .values()
        .any(|user| user.is_enabled && digest(&user.name) == name && has_password(user))
}
