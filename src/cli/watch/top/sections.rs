//! The tables and texts about an overview. Each function gives the lines of one section, within a
//! width.

use ratatui::text::Span;

use crate::health::downtime;
use crate::table::Table;
use crate::target::address_flags;
use crate::watch::advise::RULES_NOTE;
use crate::watch::report::{self, measured};
use crate::watch::top::charts::{self, latency, percent, rate};
use crate::watch::top::lines::{
    self, ACCENT, BAD, FAINT, GOOD, LABEL_WIDTH, Lines, NORMAL, WARNING, labelled, paragraph,
    section, wrapped,
};
use crate::watch::top::slots;
use larder_base::text::{count, counted, duration, size, time_of_day};
use larder_client::endpoint::Endpoint;
use larder_hub::overview::model::{Load, Overview};

const DAY_MS: u64 = 86_400_000;

/// The present load of all nodes in words, for a report without charts.
pub(crate) fn total(overview: &Overview, width: usize) -> Lines {
    let total = &overview.total;
    let text = format!(
        "requests {}, hit ratio {}, evictions {}, p99 {}, errors {}, memory {}",
        rate(total.requests),
        percent(total.hit_ratio()),
        rate(total.evictions),
        latency(total.p99_us),
        rate(total.errors),
        report::memory(total)
    );
    labelled("load", &text, NORMAL, width)
}

/// The load of each node.
pub(crate) fn node_load(overview: &Overview, width: usize) -> Lines {
    let uptime = |started_ms| duration(overview.at_ms.saturating_sub(started_ms));
    let table = Table::new(&overview.nodes)
        .left("node", |node| node.name.clone())
        .right("requests", measured(|load| rate(load.requests)))
        .right("hit ratio", measured(|load| percent(load.hit_ratio())))
        .right("evictions", measured(|load| rate(load.evictions)))
        .right("p99", measured(|load| latency(load.p99_us)))
        .right("errors", measured(|load| rate(load.errors)))
        .right("clients", measured(|load| count(load.clients)))
        .right("uptime", |node| {
            node.started_ms.map_or_else(|| "-".to_owned(), uptime)
        });
    section("Load", slots::node_lines(overview, &table, width))
}

/// The lanes of the slots, and the owners of the databases. It is empty for a single server.
pub(crate) fn placement(overview: &Overview, width: usize) -> Lines {
    if !overview.is_cluster {
        return Lines::new();
    }
    let table = Table::new(&overview.nodes)
        .left("node", |node| {
            format!(
                "{}{}",
                node.name,
                if node.is_leader { " (leader)" } else { "" }
            )
        })
        .right("owns", |node| count(node.slots.into()))
        .right("replica of", |node| count(node.replica_slots.into()));
    let mut body = slots::with_lanes(overview, &table, width);
    body.extend(paragraph(
        "■ owned   ▪ partly owned   > leaving   + arriving",
        FAINT,
        width,
    ));
    for database in &overview.databases {
        body.extend(labelled(
            &format!("db {}", database.db),
            report::name_of(overview, database.owner),
            NORMAL,
            width,
        ));
    }
    section("Slots", body)
}

/// The migrations, one in each line.
pub(crate) fn migrations(overview: &Overview, width: usize) -> Lines {
    report::migrations(overview)
        .iter()
        .flat_map(|text| labelled("moving", text, WARNING, width))
        .collect()
}

/// The nodes that are down, and those that wait for something.
pub(crate) fn absences(overview: &Overview, width: usize) -> Lines {
    let mut lines = Lines::new();
    for member in &overview.nodes {
        if let Some(downtime) = downtime(member, overview.at_ms) {
            lines.extend(labelled(
                "down",
                &format!("{} is {downtime}", member.name),
                BAD,
                width,
            ));
        }
    }
    lines.extend(
        report::waits(overview).flat_map(|wait| labelled("waiting", &wait, WARNING, width)),
    );
    lines
}

/// All checks with their results.
pub(crate) fn checks(overview: &Overview, width: usize) -> Lines {
    let mut body = Lines::new();
    for check in &overview.checks {
        let result = if check.is_ok {
            Span::styled("ok      ", GOOD)
        } else {
            Span::styled("failed  ", WARNING)
        };
        body.extend(wrapped(result, &report::finding(check), NORMAL, width));
    }
    if body.is_empty() {
        body
    } else {
        section("Checks", body)
    }
}

/// A line each for hot keys, compression, saved loads and the advice, as far as there are any.
pub(crate) fn highlights(overview: &Overview, width: usize) -> Lines {
    let room = width.saturating_sub(LABEL_WIDTH);
    let hot_keys = overview
        .hot_keys
        .iter()
        .map(|hot| format!("{} ({}/s)", hot.key, count(hot.per_second)));
    // Without a curve, the sentences add nothing to the charts.
    let advice = if overview.advice.curve.is_empty() {
        None
    } else {
        overview.advice.sentences.first()
    };
    let mut lines = labelled(
        "hot keys",
        &lines::listed(&hot_keys.collect::<Vec<_>>(), room),
        NORMAL,
        width,
    );
    lines.extend(compression(overview, width));
    lines.extend(gain_and_cost_of_guard(overview, width));
    lines.extend(labelled(
        "advice",
        advice.map_or("", String::as_str),
        NORMAL,
        width,
    ));
    lines
}

/// The gain and the cost of compression, if it saves memory.
pub(crate) fn compression(overview: &Overview, width: usize) -> Lines {
    labelled(
        "holds",
        &report::holding(overview).unwrap_or_default(),
        NORMAL,
        width,
    )
}

/// The loads that GUARD has saved, and its most costly wait timeouts, if any.
pub(crate) fn gain_and_cost_of_guard(overview: &Overview, width: usize) -> Lines {
    let mut lines = match overview.saved_loads {
        0 => Lines::new(),
        loads => labelled(
            "saved",
            &format!("{} from your database, by GUARD", counted(loads, "load")),
            NORMAL,
            width,
        ),
    };
    lines.extend(labelled(
        "waits",
        overview.advice.waits.first().map_or("", String::as_str),
        NORMAL,
        width,
    ));
    lines
}

/// The way to connect to an empty server, and the first things to try. It is empty once there are
/// keys.
pub(crate) fn welcome(overview: &Overview, endpoint: &Endpoint, width: usize) -> Lines {
    // A node that does not answer may have keys.
    if overview.total.keys > 0 || overview.nodes.iter().any(|node| node.load.is_none()) {
        return Lines::new();
    }
    let connect = &overview.connect;
    let mut command = format!("larder cli {}", address_flags(endpoint));
    if overview.is_cluster {
        command += " -c";
    }
    if connect.needs_password {
        command += " -a PASSWORD";
    }
    let ports = [
        (
            connect.port,
            if overview.is_cluster {
                "cluster clients"
            } else {
                "any Redis client"
            },
        ),
        (connect.tls_port, "TLS"),
        (connect.gateway_port, "any Redis client (gateway)"),
    ];
    let ports = ports
        .iter()
        .filter(|(port, _)| *port != 0)
        .map(|(port, users)| format!("{port} for {users}"));
    let body = [
        labelled("connect", &command, ACCENT, width),
        labelled("try", "SET greeting hello EX 60", ACCENT, width),
        labelled("", "GET greeting", ACCENT, width),
        labelled(
            "ports",
            &ports.collect::<Vec<_>>().join(", "),
            NORMAL,
            width,
        ),
    ];
    section("The cache is empty", body.concat())
}

/// A section with a table of names, or with the reason why it has no rows.
fn names<T>(overview: &Overview, title: &str, table: &Table<'_, T>, width: usize) -> Lines {
    let rows = lines::table(table, width, |_| NORMAL);
    let body = match rows.len() {
        2.. => rows,
        _ if overview.has_names => paragraph("none", FAINT, width),
        _ => paragraph("hidden from this user", FAINT, width),
    };
    section(title, body)
}

/// The cell for a database. It is empty for database 0, so that most tables have no such column.
fn database(db: usize) -> String {
    if db == 0 {
        String::new()
    } else {
        db.to_string()
    }
}

/// The cell for a node, which is empty for a single server.
fn node(overview: &Overview, name: &str) -> String {
    if overview.is_cluster {
        name.to_owned()
    } else {
        String::new()
    }
}

/// The most requested keys.
pub(crate) fn hot_keys(overview: &Overview, width: usize) -> Lines {
    if overview.has_names && overview.hot_keys.is_empty() {
        return section("Hot keys", paragraph("no key is hot", FAINT, width));
    }
    let table = Table::new(&overview.hot_keys)
        .left("key", |hot| hot.key.clone())
        .right("db", |hot| database(hot.db))
        .right("requests", |hot| rate(hot.per_second as f64))
        .left("node", |hot| node(overview, &hot.node));
    names(overview, "Hot keys", &table, width)
}

/// The prefixes with their memory and misses.
pub(crate) fn prefixes(overview: &Overview, width: usize) -> Lines {
    let table = Table::new(&overview.prefixes)
        .left("prefix", |row| {
            if row.prefix.is_empty() {
                "(none)".to_owned()
            } else {
                row.prefix.clone()
            }
        })
        .right("db", |row| database(row.db))
        .right("memory", |row| size(row.bytes))
        .right("keys", |row| count(row.keys))
        .right("misses", |row| count(row.misses))
        .right("hit ratio", |row| {
            percent(
                Load {
                    hits: row.hits as f64,
                    misses: row.misses as f64,
                    ..Load::default()
                }
                .hit_ratio(),
            )
        })
        .right("no TTL", |row| count(row.keys_without_ttl))
        .left("GUARD", |row| {
            if row.is_guarded {
                "yes".to_owned()
            } else {
                String::new()
            }
        })
        .right("repeated misses", |row| count(row.repeated_misses));
    names(overview, "Prefixes", &table, width)
}

/// The largest keys of a sample.
pub(crate) fn largest_keys(overview: &Overview, width: usize) -> Lines {
    let table = Table::new(&overview.largest_keys)
        .left("key", |large| large.key.clone())
        .right("db", |large| database(large.db))
        .right("size", |large| size(large.bytes))
        .left("node", |large| node(overview, &large.node));
    names(overview, "Largest keys", &table, width)
}

/// The newest entries of the slow logs.
pub(crate) fn slow_commands(overview: &Overview, width: usize) -> Lines {
    let table = Table::new(&overview.slow_commands)
        .left("UTC", |slow| time_of_day(slow.at_ms))
        .right("took", |slow| latency(slow.took_us))
        .left("command", |slow| slow.command.clone())
        .left("client", |slow| slow.client.clone())
        .left("node", |slow| node(overview, &slow.node));
    names(overview, "Slow commands", &table, width)
}

/// The connections with the most commands.
pub(crate) fn clients(overview: &Overview, width: usize) -> Lines {
    let table = Table::new(&overview.clients)
        .left("address", |client| client.address.clone())
        .right("requests", |client| rate(client.per_second as f64))
        .left("name", |client| client.name.clone())
        .left("user", |client| client.user.clone())
        .left("node", |client| node(overview, &client.node));
    names(overview, "Busiest clients", &table, width)
}

/// The events, the newest first.
pub(crate) fn events(overview: &Overview, width: usize) -> Lines {
    let body = event_lines(overview, width);
    section(
        "Events (UTC)",
        if body.is_empty() {
            paragraph("none", FAINT, width)
        } else {
            body
        },
    )
}

/// The events without a title. A warning has a `!`, as below the charts.
pub(crate) fn event_lines(overview: &Overview, width: usize) -> Lines {
    let mut body = Lines::new();
    for event in overview.events.iter().rev() {
        let (mark, style) = if event.is_warning {
            ('!', WARNING)
        } else {
            (' ', NORMAL)
        };
        let mut text = event.to_string();
        // A time of day alone would pass for one of today.
        let age_ms = overview.at_ms.saturating_sub(event.at_ms);
        if age_ms >= DAY_MS {
            text += &format!(", {} ago", duration(age_ms));
        }
        body.extend(wrapped(
            Span::styled(format!("{} {mark} ", time_of_day(event.at_ms)), FAINT),
            &text,
            style,
            width,
        ));
    }
    body
}

/// The worth of more or less memory, as a curve and in words.
pub(crate) fn memory_advice(overview: &Overview, width: usize) -> Lines {
    let sentences = overview
        .advice
        .sentences
        .iter()
        .flat_map(|sentence| paragraph(sentence, NORMAL, width));
    let body = lines::stacked([
        sentences.collect(),
        charts::curve(&overview.advice.curve, width),
    ]);
    section("Hit ratio by memory", body)
}

/// The suggested rules with their commands, if there are any.
pub(crate) fn rules(overview: &Overview, width: usize) -> Lines {
    let mut body = Lines::new();
    for rule in &overview.advice.rules {
        body.extend(paragraph(&rule.reason, NORMAL, width));
        body.extend(wrapped(Span::raw("  "), &rule.command, ACCENT, width));
    }
    if body.is_empty() {
        body
    } else {
        section(
            "Suggested rules",
            [body, paragraph(RULES_NOTE, FAINT, width)].concat(),
        )
    }
}
