//! OVERVIEW: the state of this server or of its whole cluster, in JSON. It asks through
//! [`larder_hub::overview`].

use crate::acl::check::denial;
use crate::core::context::Cx;
use crate::core::registry::{self, Command};
use crate::core::spec::flags::{ADMIN, ALLOW_BUSY, LOADING, NO_MULTI, NOSCRIPT, STALE};
use crate::core::spec::handling::GatewayRule;
use crate::core::spec::{CommandGroup, Spec};
use larder_base::wait::Wait;
use larder_hub::security::user::User;
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

const NAME: &str = "overview";

/// Rows of the command table.
pub const COMMANDS: &[Spec] = &[Spec::new(NAME, overview)
    .arity(1)
    .flags(ADMIN | NOSCRIPT | NO_MULTI | LOADING | STALE | ALLOW_BUSY)
    .tips(&["nondeterministic_output"])
    .group(CommandGroup::Server)
    .since("1.0.0")
    .runs_while_joining()
    .gateway(GatewayRule::Shared)
    .complexity("O(N) where N is the number of nodes, at most once per second.")
    .summary("Returns the state of the server or of its whole cluster as JSON.")
    .reply(Schema::Bulk)
    .finish()];

/// The command for which a request of the page stands.
pub fn command() -> &'static Command {
    registry::table()
        .find(NAME.as_bytes())
        .expect("the table has the rows of this file")
}

/// Whether a user may see the names of keys, clients and users in the overview.
pub fn may_see_names(user: &User) -> bool {
    let request = OwnedArgs::from_slices(&[NAME]);
    user.reads_all_keys() && denial(user, command(), request.as_args()).is_none()
}

fn overview(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let Some(overview) = cx.hub.try_overview() else {
        return Err(Error::wait(Wait::Overview));
    };
    let has_names = cx.session.login.user.as_deref().is_none_or(may_see_names);
    cx.reply.bulk(&overview.json(has_names));
    Ok(())
}
