// The nodes, and the map of the slots with their migrations. A node has the same colour in both.

import { byId, element, renderPanel } from "./dom.js";
import { NO_VALUE, count, counted, elapsed, hitRatio, latency, percent, short, size, sum } from "./format.js";
import { bar, heading, table } from "./parts.js";

const SLOTS = 16_384;
const SLOTS_PER_CELL = 32;
// The variables --node-0 and so on of page.css.
const COLOURS = 8;
const FLOWS_MAX = 8;
const TONES = {
  up: "good",
  starting: "busy",
  waiting: "warning",
  draining: "busy",
  restarting: "warning",
  unreachable: "warning",
  down: "bad",
};

// The number of each node's colour, by name. A node keeps its colour when others join or leave.
let colourNumbers = new Map();

function assignColours(nodes) {
  colourNumbers = new Map([...colourNumbers].filter(([name]) => nodes.some((node) => node.name === name)));
  const taken = new Set(colourNumbers.values());
  let number = 0;
  for (const node of nodes.filter(({ name }) => !colourNumbers.has(name))) {
    while (taken.has(number)) number += 1;
    taken.add(number);
    colourNumbers.set(node.name, number);
  }
}

const colour = (node) => node && `var(--node-${colourNumbers.get(node.name) % COLOURS})`;

const label = (node) => element("span.node", { "--colour": colour(node) }, node?.name ?? "no owner");

export function showNodes({ nodes, is_cluster, at_ms }) {
  assignColours(nodes);
  const ofLoad = (text) => (node) => (node.load ? text(node.load, node) : NO_VALUE);
  const columns = [
    { title: "Name", class: "identity", cell: identity },
    { title: "State", class: "state", cell: (node) => state(node, at_ms) },
    { title: "Memory", class: "gauge memory-use", cell: ofLoad(memory) },
    { title: "Keys", class: "number optional", cell: ofLoad((load) => short(load.keys)) },
    { title: "Requests/s", class: "number optional", cell: ofLoad((load) => short(load.requests)) },
    { title: "Hits", class: "number optional", cell: ofLoad((load) => percent(hitRatio(load))) },
    {
      title: "p99",
      class: "number optional",
      cell: ofLoad((load) => (load.p99_us > 0 ? latency(load.p99_us) : NO_VALUE)),
    },
  ];
  const up = nodes.filter((node) => node.condition === "up").length;
  const title = is_cluster ? heading("Nodes", `${up} of ${nodes.length} up`) : heading("Server");
  renderPanel(
    "nodes",
    title,
    table(columns, nodes, (node) => ({ class: TONES[node.condition] })),
  );
}

function identity(node) {
  const facts = [node.zone, node.address, node.version && `v${node.version}`].filter(Boolean);
  return [
    label(node),
    node.is_leader && element("span.tag", {}, "leader"),
    element("small", { title: node.id }, facts.join(" · ")),
  ];
}

function state(node, nowMs) {
  const sinceMs = node.down_since_ms ?? (node.condition === "up" ? node.started_ms : null);
  return [
    element("span.condition", {}, node.condition),
    sinceMs !== null && element("span.quiet", {}, ` for ${elapsed(sinceMs, nowMs)}`),
    node.waits_for && element("small", {}, `waits for ${node.waits_for}`),
  ];
}

function memory({ used_bytes, limit_bytes }, { compression: { saved_bytes } }) {
  const holds = saved_bytes > 0 && element("small", {}, `holds ${size(used_bytes + saved_bytes)}`);
  if (limit_bytes === 0) return [size(used_bytes), holds];
  const limit = element("span.quiet", {}, `of ${size(limit_bytes)}`);
  return [size(used_bytes), " ", limit, bar(used_bytes / limit_bytes), holds];
}

// Needs the colours of `showNodes`.
export function showSlots({ slots, spread_database, databases, nodes }) {
  byId("slots").hidden = slots.length === 0;
  const runs = slots.map((run) => ({ ...run, owner: nodes[run.owner], target: nodes[run.target] }));
  const moving = runs.filter((run) => run.target);
  const unserved = slotCount(runs.filter(isUnserved));
  const notes = [`of the spread database ${spread_database}`, `${count(SLOTS)} by owner`];
  if (moving.length > 0) notes.push(`${count(slotCount(moving))} migrating`);
  if (unserved > 0) notes.push(`${count(unserved)} not served`);
  const share = (node) =>
    element(
      "li",
      {},
      label(node),
      ` ${count(node.slots)}`,
      element("span.quiet", {}, ` + ${count(node.replica_slots)} as replica`),
    );
  const database = ({ db, owner, target }) =>
    element(
      "li",
      {},
      element("span.quiet", {}, `database ${db} `),
      label(nodes[owner]),
      target !== null && [" → ", label(nodes[target])],
    );
  renderPanel(
    "slots",
    heading("Slots", notes.join(" · ")),
    element(
      "div.map",
      { role: "img", "aria-label": "Map of the slots by owner" },
      runsByCell(runs).map(cell),
    ),
    element("ul.legend", {}, nodes.map(share), databases.map(database)),
    moving.length > 0 && element("ul.flows", {}, flows(moving)),
  );
}

const slotCount = (runs) => sum(runs.map((run) => run.end - run.start + 1));

const isUnserved = ({ owner }) => !owner || owner.condition === "down";

// For each cell of the map, the parts of the runs that lie in it.
function runsByCell(runs) {
  const cells = [];
  for (const run of runs) {
    for (let start = run.start; start <= run.end;) {
      const position = Math.floor(start / SLOTS_PER_CELL);
      const end = Math.min(run.end, (position + 1) * SLOTS_PER_CELL - 1);
      (cells[position] ??= []).push({ ...run, start, end });
      start = end + 1;
    }
  }
  return cells;
}

function cell(runs, position) {
  // A single slot that is not served or that migrates must be visible, so it stands for its whole cell.
  const longest = runs.reduce((best, run) => (run.end - run.start > best.end - best.start ? run : best));
  const shown = runs.find(isUnserved) ?? runs.find((run) => run.target) ?? longest;
  const describe = ({ start, end, owner, target }) =>
    `${start}–${end}: ${owner?.name ?? "no owner"}${target ? ` → ${target.name}` : ""}`;
  return element("i", {
    class: isUnserved(shown) ? "unserved" : shown.target && "moving",
    title: runs.map(describe).join("\n"),
    "--colour": colour(shown.owner),
    "--target": colour(shown.target),
    "--position": position,
  });
}

// One line for each pair of nodes between which slots migrate.
function flows(moving) {
  const pairs = new Map();
  for (const run of moving) {
    const key = JSON.stringify([run.owner?.name, run.target.name]);
    if (!pairs.has(key)) pairs.set(key, []);
    pairs.get(key).push(run);
  }
  const lines = [...pairs.values()].slice(0, FLOWS_MAX).map((runs) => {
    const { owner, target } = runs[0];
    const stream = element("span.stream", { role: "img", "aria-label": "to", "--colour": colour(target) });
    return element(
      "li",
      {},
      label(owner),
      stream,
      label(target),
      element("span.quiet", {}, counted(slotCount(runs), "slot")),
    );
  });
  return [lines, pairs.size > FLOWS_MAX && element("li.quiet", {}, `and ${pairs.size - FLOWS_MAX} more`)];
}
