//! CONFIG: reads and changes the parameters of [`larder_config::params`] at run time.

use tracing::{error, info};

use crate::acl::sources as users;
use crate::admin::info::census::Census;
use crate::admin::introspect::help_row;
use crate::agreed::{self, PARAMETER_NAMES, PARAMETERS};
use crate::cache::rule_effects;
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, LOADING, NOSCRIPT, STALE};
use crate::core::spec::handling::{AuditRule, GatewayRule, NodeMerge};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::elements::checked_pattern;
use crate::dispatch::locks;
use crate::dispatch::redact;
use larder_cluster_rules::slot_table::settings::AgreedSettings;
use larder_config::param::{self, Param};
use larder_config::store::{CommandSettings, ConfigError};
use larder_hub::Hub;
use larder_hub::events::action::{Action, Cause};
use larder_hub::security::users::UserRules;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("config", SUBCOMMANDS)
    .group(CommandGroup::Server)
    .since("2.0.0")
    .summary("Shows and changes configuration parameters.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    row("get", get)
        .gateway(GatewayRule::Shared)
        .arity(-3)
        .runs_while_joining()
        .since("2.0.0")
        .follows_database()
        .complexity("O(N) where N is the number of parameters times the number of patterns.")
        .summary("Returns the parameters whose names match one of the patterns.")
        .history(&[("7.0.0", "Added support for several patterns.")])
        .args(&[Arg::string("parameter").multiple()])
        .reply(Schema::Map(&Schema::Bulk, &Schema::Bulk))
        .finish(),
    row("set", set)
        .gateway(GatewayRule::AllNodes(NodeMerge::Settings))
        .arity(-4)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .audit(AuditRule::Settings)
        .since("2.0.0")
        .secret_args(redact::config_set)
        .complexity("O(N) where N is the number of parameters given.")
        .summary("Sets configuration parameters: all of them, or none if one is invalid.")
        .history(&[("7.0.0", "Added support for several parameters.")])
        .args(&[Arg::block("data", &[Arg::string("parameter"), Arg::string("value")]).multiple()])
        .reply(Schema::Ok)
        .finish(),
    row("resetstat", resetstat)
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .arity(2)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .since("2.0.0")
        .complexity("O(1).")
        .summary("Resets the statistics that INFO shows.")
        .reply(Schema::Ok)
        .finish(),
    row("rewrite", rewrite)
        .gateway(GatewayRule::OneNode)
        .arity(2)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .since("2.8.0")
        .complexity("O(1).")
        .summary("Writes the current configuration to the file and keeps its comments.")
        .reply(Schema::Ok)
        .finish(),
    help_row("5.0.0", CommandGroup::Server, 0),
];

/// What the rows of all subcommands share.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .group(CommandGroup::Server)
}

fn get(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let patterns: Vec<&[u8]> = args
        .from_index(2)
        .iter()
        .map(checked_pattern)
        .collect::<Result<_, _>>()?;
    let found = cx.hub.config.get(&patterns);

    cx.reply.map(found.len());
    for (name, mut value) in found {
        // Backup scripts find the snapshot by this path, from another working directory.
        if name.eq_ignore_ascii_case("dir")
            && let Ok(path) = std::fs::canonicalize(&value).or_else(|_| std::path::absolute(&value))
        {
            value = path.display().to_string();
        }
        cx.reply.bulk_str(&name);
        cx.reply
            .bulk_str(if name.eq_ignore_ascii_case("maxmemory-policy") {
                rule_effects::shown_policy(cx.hub, cx.session).name()
            } else if name.eq_ignore_ascii_case("databases") && cx.is_cluster_client() {
                "1"
            } else {
                &value
            });
    }
    Ok(())
}

fn set(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if !args.len().is_multiple_of(2) {
        return Err(Error::wrong_arity("config|set"));
    }
    let words: Vec<&[u8]> = args.from_index(2).iter().collect();
    let mut pairs: Vec<(&[u8], &[u8])> = words
        .as_chunks()
        .0
        .iter()
        .map(|&[name, value]| (name, value))
        .collect();

    if pairs.iter().any(|(name, value)| {
        name.eq_ignore_ascii_case(b"requirepass") && users::cluster_rejects(cx.hub, value)
    }) {
        let why =
            "the cluster defines the user default; add the password with ACL SETUSER default first";
        return Err(refusal("requirepass", why.to_owned()));
    }

    // A gateway sends the command to all nodes, each of which takes `maxmemory` as its own limit.
    let mut params = pairs.iter().filter_map(|(name, _)| find(name));
    if cx.session.serves_gateway()
        && let Some(own) = params.find(|param| param.is_per_node() && param.name != "maxmemory")
    {
        let why = "each node has its own value; set it at the port of the node, not at a gateway";
        return Err(refusal(own.name, why.to_owned()));
    }

    // The agreed parameters come first: the command may have to retry while the cluster decides,
    // and must not have changed the others by then.
    if cx.hub.cluster.is_enabled() && pairs.iter().any(|(name, _)| agreed::is_parameter(name)) {
        agreed::change(cx, PARAMETERS, |cx| plan_agreed(cx.hub, &pairs))?;
        pairs.retain(|(name, _)| !agreed::is_parameter(name));
    }

    // A parameter may affect every shard, so the change locks shards itself.
    let hub = cx.hub;
    let outcome = locks::with_reservation(cx, || hub.config.set(&pairs));
    outcome.map_err(|error| Error::Custom(error.to_string()))?;

    // The worker and the command hold copies from before the change, and the rest of the batch must
    // see the new values.
    cx.worker.config.refresh();
    cx.worker.is_restricted |= cx.worker.config().required_replicas() > 0;
    cx.data.event_classes = hub.keyspace_events.enabled_classes();

    let settings = || {
        words
            .iter()
            .step_by(2)
            .filter_map(|name| find(name))
            .map(|param| shown_setting(hub, param))
    };
    hub.record_action(
        &cx.session.client,
        Action::new(Cause::ConfigSet, words.len() / 2),
        settings,
    );
    cx.reply.ok();
    Ok(())
}

/// The error for a value that a parameter cannot take now.
fn refusal(name: &str, why: String) -> Error {
    let name = name.to_owned();
    Error::Custom(ConfigError::Refused { name, why }.to_string())
}

/// The name of a parameter, with its value unless that is a secret.
fn shown_setting(hub: &Hub, param: &Param) -> String {
    match param.secret {
        true => param.name.to_owned(),
        false => format!("{} {}", param.name, param.print(&hub.config.load())),
    }
}

fn find(name: &[u8]) -> Option<&'static Param> {
    param::find(&String::from_utf8_lossy(name))
}

/// Checks all pairs of a CONFIG SET, and returns the new values of the agreed parameters.
fn plan_agreed(hub: &Hub, pairs: &[(&[u8], &[u8])]) -> Result<agreed::Entries, Error> {
    let new = hub
        .config
        .preview(pairs)
        .map_err(|error| Error::Custom(error.to_string()))?;

    let mut entries = Vec::new();
    for param in pairs.iter().filter_map(|(name, _)| find(name)) {
        if PARAMETER_NAMES.contains(&param.name) {
            entries.push((
                param.name.to_owned(),
                Some(param.print(&new).into_bytes().into()),
            ));
        } else if param.name == "maxclients" || param.name.starts_with("tls-") {
            // A valid value of these can still fail, and the other nodes would have their part by
            // then.
            let why = format!(
                "in a cluster, set it separately from {}",
                PARAMETER_NAMES.join(", ")
            );
            return Err(refusal(param.name, why));
        }
    }
    Ok(entries)
}

/// Takes over the parameters of a new slot table. A value that this release does not know costs
/// only itself.
pub(crate) fn install_agreed(hub: &Hub, agreed: &AgreedSettings) {
    for (name, value) in &agreed.entries {
        let text = String::from_utf8_lossy(value);
        let own = param::find(name)
            .map(|param| param.print(&hub.config.load()))
            .unwrap_or_default();
        if own == text {
            continue;
        }
        match hub.config.set(&[(name.as_bytes(), value)]) {
            Ok(()) => {
                info!(
                    "a CONFIG SET in the cluster overrides {name} of this node: {text} instead of {own}"
                )
            }
            Err(why) => error!("this node ignores the cluster's value of {name}: {why}"),
        }
    }
}

fn resetstat(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let totals = cx.hub.stats.totals();
    let removals = Census::take(&mut cx.data).removals;
    cx.hub.stats.baseline.set(totals, removals);
    cx.hub.stats.other_nodes.lock().reset();
    cx.hub.clients.reset_counters();
    for stats in cx.hub.stats.threads() {
        stats.errors.reset();
    }
    cx.hub.scripting.cache.reset_stats();
    cx.reply.ok();
    Ok(())
}

fn rewrite(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let hub = cx.hub;
    let unsaved = users::unsaved(hub);
    let lines = |users: &UserRules| {
        users
            .iter()
            .map(|(name, rules)| format!("{name} {rules}"))
            .collect()
    };
    let primary = hub
        .persistence
        .status()
        .primary
        .as_ref()
        .map(|link| format!("{} {}", link.host, link.port));
    let commands = CommandSettings {
        users: unsaved.as_ref().map(lines),
        primary,
    };

    // A concurrent CONFIG SET locks shards while it holds the lock that the rewrite needs, so the
    // command must not hold a shard's lock meanwhile.
    let outcome = locks::with_reservation(cx, || hub.config.rewrite(&commands));
    let has_written_users = outcome.map_err(|error| Error::Custom(error.to_string()))?;
    if let Some(saved) = unsaved.filter(|_| has_written_users) {
        users::mark_saved(hub, saved);
    }

    cx.reply.ok();
    Ok(())
}
