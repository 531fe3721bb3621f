//! INFO: the state of the server, in sections of `field:value` lines.
//!
//! redis-cli takes the first occurrence of a field name in the whole text. `used_memory:` therefore
//! precedes similar names, and no value may contain the name of another field.
//!
//! - `sections`: most sections, one function each
//! - `census`: the numbers that come from the shards
//! - `persistence`: the sections Persistence and Replication
//! - `larder`: the load and the memory of workers and shards
//! - `health`: the health status of this server or its cluster
//! - `sentinel`: INFO on the Sentinel port

pub mod census;
mod health;
mod larder;
mod persistence;
pub(super) mod sections;
mod sentinel;

use std::cell::OnceCell;
use std::rc::Rc;

use crate::admin::info::SectionVisibility::{Always, WithAll, WithEverything};
use crate::admin::info::census::Census;
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{LOADING, STALE};
use crate::core::spec::handling::{GatewayRule, NodeMerge, SentinelRule};
use crate::core::spec::{CommandGroup, Spec, category};
use larder_hub::clients::flag;
use larder_hub::stats::cluster::{Counters, NodeTotals};
use larder_hub::stats::workers::CommandTotals;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::new("info", info)
    .arity(-1)
    .flags(LOADING | STALE)
    .categories(category::DANGEROUS)
    .tips(&[
        "nondeterministic_output",
        "request_policy:all_shards",
        "response_policy:special",
    ])
    .sentinel(SentinelRule::Discovery)
    .group(CommandGroup::Server)
    .since("1.0.0")
    .gateway(GatewayRule::AllNodes(NodeMerge::Keyspace))
    .follows_database()
    .complexity("O(1).")
    .summary("Returns information and statistics about the server.")
    .history(&[("7.0.0", "Added support for several sections.")])
    .args(&[Arg::string("section").optional().multiple()])
    .reply(Schema::Verbatim)
    .finish()];

/// The requests that show a section without naming it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SectionVisibility {
    Always,
    WithAll,
    WithEverything,
}

type SectionWriter = fn(&mut InfoText, &mut InfoContext<'_, '_>);

struct InfoSection {
    /// A request names the section by its title, in any case.
    title: &'static str,
    visibility: SectionVisibility,
    write: SectionWriter,
}

impl InfoSection {
    const fn new(title: &'static str, visibility: SectionVisibility, write: SectionWriter) -> Self {
        Self {
            title,
            visibility,
            write,
        }
    }
}

const SECTIONS: &[InfoSection] = &[
    InfoSection::new("Server", Always, sections::server),
    InfoSection::new("Clients", Always, sections::clients),
    InfoSection::new("Memory", Always, sections::memory),
    InfoSection::new("Compression", Always, sections::compression),
    InfoSection::new("Persistence", Always, persistence::persistence),
    InfoSection::new("Stats", Always, sections::stats),
    InfoSection::new("Replication", Always, persistence::replication),
    InfoSection::new("CPU", Always, sections::cpu),
    InfoSection::new("Modules", Always, |_, _| {}),
    InfoSection::new("Commandstats", WithAll, sections::commandstats),
    InfoSection::new("Errorstats", Always, sections::errorstats),
    InfoSection::new("Latencystats", WithAll, sections::latencystats),
    InfoSection::new("Cluster", Always, sections::cluster),
    InfoSection::new("Keyspace", Always, sections::keyspace),
    InfoSection::new("Health", WithEverything, health::write),
    InfoSection::new("Larder", WithEverything, larder::write),
];

/// The input of the sections. Tools send INFO all the time, so the costly numbers are collected at
/// most once, and only for a section that shows them.
struct InfoContext<'a, 'b> {
    cx: &'a mut Cx<'b>,
    census: OnceCell<Rc<Census>>,
    commands: OnceCell<Vec<CommandTotals>>,
    /// What the other nodes add to the keys and the memory. It is zero except at a gateway.
    others: NodeTotals,
    /// What they add to the counters; `None` while that is unknown.
    other_counters: Option<Counters>,
}

impl InfoContext<'_, '_> {
    fn census(&mut self) -> Rc<Census> {
        let take = || Rc::new(Census::take(&mut self.cx.data));
        Rc::clone(self.census.get_or_init(take))
    }

    /// The counters of each command since CONFIG RESETSTAT.
    fn commands(&self) -> &[CommandTotals] {
        self.commands
            .get_or_init(|| self.cx.hub.stats.commands_since_reset())
    }
}

/// The reply: lines of `field:value`.
#[derive(Default)]
struct InfoText {
    text: String,
}

impl InfoText {
    /// Adds a line. Spaces replace line ends in the value, so that no text can pass for another
    /// field.
    fn field(&mut self, name: &str, value: impl std::fmt::Display) {
        let start = self.text.len();
        self.text.push_str(name);
        self.text.push(':');
        // Writing to a string cannot fail.
        let _ = std::fmt::Write::write_fmt(&mut self.text, format_args!("{value}"));
        if memchr::memchr2(b'\r', b'\n', &self.text.as_bytes()[start..]).is_some() {
            let line = self.text.split_off(start).replace(['\r', '\n'], " ");
            self.text.push_str(&line);
        }
        self.text.push_str("\r\n");
    }

    /// Writes 0 for counters of features that do not exist here, because templates of monitoring
    /// tools expect them.
    fn zeros(&mut self, names: &[&str]) {
        for name in names {
            self.field(name, 0);
        }
    }
}

fn info(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let requested: Vec<String> = args
        .from_index(1)
        .iter()
        .map(|name| String::from_utf8_lossy(name).to_ascii_lowercase())
        .collect();
    let is = |word: &str| requested.iter().any(|name| name.eq_ignore_ascii_case(word));
    let most = if is("everything") {
        Some(WithEverything)
    } else if is("all") {
        Some(WithAll)
    } else {
        (requested.is_empty() || is("default")).then_some(Always)
    };

    let sections = if cx.session.client.has(flag::SENTINEL_PORT) {
        sentinel::SECTIONS
    } else {
        SECTIONS
    };

    // The gateway sends a lone `INFO keyspace` to all nodes, and adds up their replies itself.
    let is_part = requested == ["keyspace"] && !cx.data.keeps_locks && !cx.session.in_script;
    let (others, other_counters) = if cx.session.serves_gateway() && !is_part {
        let others = cx.hub.stats.other_nodes.lock();
        (others.sum, others.recent_counters())
    } else {
        (NodeTotals::default(), Some(Counters::default()))
    };

    let mut context = InfoContext {
        cx,
        census: OnceCell::new(),
        commands: OnceCell::new(),
        others,
        other_counters,
    };
    let mut text = InfoText::default();
    for section in sections {
        if !(most.is_some_and(|most| section.visibility <= most) || is(section.title)) {
            continue;
        }
        if !text.text.is_empty() {
            text.text.push_str("\r\n");
        }
        text.text.push_str("# ");
        text.text.push_str(section.title);
        text.text.push_str("\r\n");
        (section.write)(&mut text, &mut context);
    }

    context.cx.reply.verbatim("txt", text.text.as_bytes());
    Ok(())
}
