//! `larder upgrade`: asks a server to replace its program, and waits until the new one has loaded the keys. A cluster
//! node must also be ready, so that a loop over the nodes does not take the next one too early.

use std::thread;
use std::time::Duration;

use anyhow::bail;

use super::{ProgressTimer, Report};
use crate::target::{require_larder, with_address, with_force_flag};
use larder_base::clock::Clock;
use larder_base::text::counted;
use larder_client::connection::{Fields, ServerConnection};
use larder_client::endpoint::ServerTarget;

const POLL: Duration = Duration::from_millis(20);
/// Longest time without an answer of the server. It covers a snapshot on a slow disk.
const SILENCE_MAX_MS: u64 = 600_000;
/// Longest time in which its port may be closed.
const CLOSED_MAX_MS: u64 = 60_000;
/// Longest time from the end of the load until a cluster node is ready.
const REJOIN_MAX_MS: u64 = 600_000;

pub(super) fn run(server: &ServerTarget, force: bool, report: Report<'_>) -> anyhow::Result<String> {
    let info = |link: &mut ServerConnection| link.call_fields(&["INFO", "server", "persistence"]);
    let field = |fields: &Fields, name: &str| fields.get(name).cloned().unwrap_or_default();
    require_larder(server)?;
    let mut link = ServerConnection::open(server)?;
    let clock = Clock::system();
    let old_id = field(&info(&mut link)?, "run_id");
    link.call_status(if force { &["UPGRADE", "FORCE"] } else { &["UPGRADE"] })?;
    let patient = ServerTarget { timeout: Duration::from_millis(SILENCE_MAX_MS), ..server.clone() };
    let mut timer = ProgressTimer::new(clock.wall_ms());
    let mut answered_ms = clock.wall_ms();
    let mut has_plan = false;
    let mut loaded_ms = None;
    loop {
        thread::sleep(POLL);
        let fields = match ServerConnection::open(&patient).and_then(|mut link| info(&mut link)) {
            Ok(fields) => fields,
            // The new program may honour a variable that the old one has ignored.
            Err(why) if format!("{why:#}").contains("NOAUTH") => {
                bail!(
                    "the new program runs, and now needs a password; check it with `larder status -a PASSWORD`"
                )
            }
            Err(_) if clock.wall_ms() < answered_ms + CLOSED_MAX_MS => continue,
            Err(why) => bail!("the server has not come back: {why:#}; see its log"),
        };
        answered_ms = clock.wall_ms();
        if let Some(reason) = fields.get("upgrade_error") {
            bail!("no upgrade: {}", with_address(&with_force_flag(reason), &server.endpoint));
        }
        if !has_plan && let Some(plan) = fields.get("upgrade_plan") {
            has_plan = true;
            report(plan);
        }
        if field(&fields, "loading") == "1" {
            if timer.has_elapsed(answered_ms) {
                report(&format!("loading: {} %", field(&fields, "loading_loaded_perc")));
            }
        } else if field(&fields, "run_id") != old_id {
            if let Some(reason) = fields.get("upgrade_not_ready") {
                if answered_ms >= *loaded_ms.get_or_insert(answered_ms) + REJOIN_MAX_MS {
                    bail!(
                        "the new program runs, but the node is not ready: {reason}; see `larder cluster status`"
                    );
                }
                if timer.has_elapsed(answered_ms) {
                    report(&format!("not ready: {reason}"));
                }
                continue;
            }
            let version = field(&fields, "larder_version");
            let keys = counted(field(&fields, "rdb_last_load_keys_loaded").parse().unwrap_or(0), "key");
            return Ok(format!("upgraded to larder {version} with {keys}\n"));
        }
    }
}
