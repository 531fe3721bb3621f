//! The databases that a configuration for Redis asks for, beyond those that Larder has.
//!
//! Many clients ignore a failed SELECT, and would then use and flush the keys of another application. So a connection has no
//! database after such a SELECT. Closing it is not enough, because a client may connect again and go on in database 0.

use crate::base::limits::DATABASES_MAX;
use crate::base::num::parse_u64;
use crate::command::core::registry::Command;
use crate::command::core::session::Session;
use crate::command::core::spec::CommandGroup;
use crate::command::core::spec::rules::GatewayRule;
use crate::hub::Hub;
use crate::resp::args::Args;
use crate::resp::error::Error;

/// Rejects the SELECT of such a database before it runs or is queued, and then all commands that may need a database.
///
/// # Errors
/// The command is rejected.
pub fn check(hub: &Hub, session: &mut Session, command: &Command, args: Args<'_>) -> Result<(), Error> {
    const LAST: usize = DATABASES_MAX - 1;
    let missing = DATABASES_MAX as u64..hub.config.promised_databases();
    if command.spec.gateway == GatewayRule::Select
        && parse_u64(&args[1]).is_some_and(|db| missing.contains(&db))
    {
        session.lacks_database = true;
        return Err(Error::err(format_args!(
            "DB index is out of range: Larder has the databases 0 to {LAST}, whatever `databases` says"
        )));
    }
    if session.lacks_database
        && !matches!(command.spec.group, CommandGroup::Connection | CommandGroup::Transactions)
    {
        return Err(Error::err(format_args!(
            "no database is selected, because SELECT has failed: select one from 0 to {LAST}"
        )));
    }
    Ok(())
}
