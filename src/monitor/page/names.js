// The panels with names of keys and clients: prefixes, waits, hot and largest keys, slow commands and busiest clients.

import { byId, element, renderPanel } from "./dom.js";
import { duration, hitRatio, latency, percent, short, size, timeOrDate } from "./format.js";
import { bar, heading, quiet, table } from "./parts.js";

const ROWS_MAX = 8;

const tag = (text) => element("span.tag", {}, text);

// A name is cut to the width of its column. Its tooltip has all of it.
function name(text, ...tags) {
  return element("span.named", {}, element("code", { title: text }, text), tags);
}

const databaseTag = ({ db }) => db !== 0 && tag(`db ${db}`);

// A column with a number, and a bar that compares it to the largest.
function gauge(title, rows, field, format) {
  const largest = Math.max(...rows.map((row) => row[field]));
  return { title, class: "gauge", cell: (row) => [format(row[field]), bar(row[field] / largest)] };
}

function showList(id, { title, note, empty, columns, rows }) {
  renderPanel(
    id,
    heading(title, note),
    rows.length > 0 ? table(columns, rows.slice(0, ROWS_MAX)) : quiet(empty),
  );
}

export function showNames({ prefixes, waits, hot_keys, largest_keys, slow_commands, clients, is_cluster, at_ms }) {
  const key = { title: "Key", class: "name", cell: (row) => name(row.key, databaseTag(row)) };
  const node = is_cluster ? [{ title: "Node", class: "where", cell: (row) => row.node }] : [];
  showPrefixes(prefixes);
  showWaits(waits);
  showList("hot-keys", {
    title: "Hot keys",
    empty: "No key is hot.",
    columns: [key, ...node, gauge("Requests/s", hot_keys, "per_second", short)],
    rows: hot_keys,
  });
  showList("largest-keys", {
    title: "Largest keys",
    note: "from a sample",
    empty: "The sample has no keys.",
    columns: [key, ...node, gauge("Size", largest_keys, "bytes", size)],
    rows: largest_keys,
  });
  const origin = (row) =>
    [timeOrDate(row.at_ms, at_ms), row.client, is_cluster && row.node].filter(Boolean).join(" · ");
  showList("slow-commands", {
    title: "Slow commands",
    note: "the newest first",
    empty: "The slow log is empty.",
    columns: [
      {
        title: "Command",
        class: "name",
        cell: (row) => [name(row.command), element("small", {}, origin(row))],
      },
      { title: "Took", class: "number", cell: (row) => latency(row.took_us) },
    ],
    rows: slow_commands,
  });
  const client = (row) => name(row.name || row.address, row.user !== "default" && tag(row.user));
  showList("clients", {
    title: "Busiest clients",
    empty: "No client sends commands.",
    columns: [
      { title: "Client", class: "name", cell: client },
      ...node,
      gauge("Requests/s", clients, "per_second", short),
    ],
    rows: clients,
  });
}

function showPrefixes(prefixes) {
  // The prefix with the most misses is listed also if it is small.
  const rows = prefixes.slice(0, ROWS_MAX);
  const mostMissed = prefixes.reduce((most, row) => (row.misses > most.misses ? row : most), prefixes[0]);
  if (mostMissed && !rows.includes(mostMissed)) rows[ROWS_MAX - 1] = mostMissed;
  const prefix = (row) => name(row.prefix || "(no prefix)", databaseTag(row), row.is_guarded && tag("GUARD"));
  showList("prefixes", {
    title: "Prefixes",
    note: "estimates from samples",
    empty: "Keys such as user:17 are counted here under their prefix.",
    columns: [
      { title: "Prefix", class: "name", cell: prefix },
      gauge("Memory", rows, "bytes", size),
      { ...gauge("Misses", rows, "misses", short), class: "gauge misses" },
      { title: "Hits", class: "number optional", cell: (row) => percent(hitRatio(row)) },
      { title: "Keys", class: "number optional", cell: (row) => short(row.keys) },
      {
        title: "No TTL",
        class: "number optional",
        cell: (row) => percent(row.keys > 0 ? row.keys_without_ttl / row.keys : null),
      },
    ],
    rows,
  });
}

function showWaits(rows) {
  byId("waits").hidden = rows.length === 0;
  const prefix = (row) => [
    name(row.prefix || "(no prefix)", databaseTag(row)),
    row.stopped_shapes.length > 0 && element("small", {}, `stopped waiting for ${row.stopped_shapes.join(", ")}`),
  ];
  showList("waits", {
    title: "Waits under GUARD",
    note: "a timeout is a wait that ends without a fill",
    empty: "No reader has waited.",
    columns: [
      { title: "Prefix", class: "name", cell: prefix },
      { title: "Waits", class: "number optional", cell: (row) => short(row.waits) },
      { title: "Timeouts", class: "number", cell: (row) => short(row.wait_timeouts) },
      { title: "Time lost", class: "number", cell: (row) => duration(row.timed_out_wait_ms) },
    ],
    rows,
  });
}
