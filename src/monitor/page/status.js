// The state in words: the health status, the events and the checks.

import { byId, element, render, renderPanel } from "./dom.js";
import { count, counted, elapsed, percent, size, timeOfDay, timeOrDate } from "./format.js";
import { heading, nextStep, quiet, withCommands } from "./parts.js";

const HEALTH_STYLES = {
  ok: { word: "OK", tone: "good" },
  degraded: { word: "Degraded", tone: "warning" },
  down: { word: "Down", tone: "bad" },
};
// A smaller gain of compression would show as 1.0.
const FACTOR_MIN = 1.05;
const SILENCE = { word: "No answer", tone: "bad" };

export function showHealth(overview) {
  const sentence = withCommands(overview.reason, overview.connect);
  showBanner(
    HEALTH_STYLES[overview.health],
    sentence,
    [nextStep(overview.next_step, overview.connect), notes(overview)],
    totals(overview),
  );
  render(byId("source"), element("span.dot"), `live from ${overview.source}`);
}

// Replaces the health status while there is no overview. `last` is null if there has never been one.
export function showSilence(reason, last) {
  const name = last?.overview.source ?? "The server";
  const sentence = reason ? `${name} gives no overview: ${reason}` : `${name} does not answer`;
  const others = last?.overview.nodes.filter((node) => node.name !== name && node.condition === "up") ?? [];
  const step =
    others.length > 0
      ? `open the page of another node, such as ${others[0].name}`
      : "check that the server runs";
  const age =
    last &&
    `The figures below are from ${timeOfDay(last.arrivalMs)}, ${elapsed(last.arrivalMs, Date.now())} ago. `;
  showBanner(SILENCE, sentence, [nextStep(step), quiet([age, "This page keeps trying."])]);
  render(byId("source"), element("span.dot"), "not live");
}

// The banner never pauses for a selection, because an old health status would mislead.
function showBanner({ word, tone }, sentence, details, figures) {
  document.title = `${word} · Larder`;
  byId("health").className = `card ${tone}`;
  const headline = element(
    "p.headline",
    { role: "status" },
    element("span.badge", {}, word),
    element("span", {}, sentence),
  );
  render(byId("health"), element("div", {}, headline, details), figures);
}

function notes(overview) {
  const { is_cluster, health, stop_obstacle, checks, total, compression } = overview;
  const sentences = [];
  if (compression.saved_bytes > 0) {
    const plain = size(total.used_bytes + compression.saved_bytes);
    sentences.push(`The cache holds ${plain} in ${size(total.used_bytes)}. `);
    sentences.push(`Compression takes ${percent(compression.cores)} of a core. `);
  }
  if (is_cluster && health !== "down") {
    // Unless the cluster is healthy, the headline has the reason already.
    const reason = health === "ok" ? `: ${stop_obstacle}` : "";
    sentences.push(stop_obstacle ? `Do not stop a node now${reason}. ` : "It is safe to stop one node. ");
  }
  const failed = checks.filter((check) => !check.is_ok).length;
  if (failed > 0) sentences.push(element("a", { href: "#checks" }, `${counted(failed, "check")} failed.`));
  return sentences.length > 0 && quiet(sentences);
}

// The gains come first. A feature that is off, or has not been needed yet, has no tile.
function totals({ total, compression, is_cluster, health, survivable_failures, saved_loads }) {
  const tile = (label, text) => element("div", {}, element("dt", {}, label), element("dd", {}, text));
  const factor = 1 + compression.saved_bytes / total.used_bytes;
  const failures = survivable_failures > 0 ? counted(survivable_failures, "node failure") : "no further failure";
  return element(
    "dl",
    {},
    factor >= FACTOR_MIN && tile("Holds", `${factor.toFixed(1)} times its memory`),
    is_cluster && health !== "down" && tile("Survives", failures),
    tile("Keys", count(total.keys)),
    tile("Clients", count(total.clients)),
    saved_loads > 0 && tile("Loads saved by GUARD", count(saved_loads)),
  );
}

export function showEvents({ events, at_ms }) {
  const item = (event) =>
    element(
      "li",
      { class: event.is_warning && "warning" },
      element("time", { title: new Date(event.at_ms).toISOString() }, timeOrDate(event.at_ms, at_ms)),
      element("span.dot"),
      element("p", {}, event.text, event.details && element("small", {}, event.details)),
    );
  const list = element("ol", { tabindex: 0, "aria-label": "Events" }, events.map(item).reverse());
  renderPanel(
    "events",
    heading("Events", "the newest first"),
    events.length > 0 ? list : quiet("No events so far."),
  );
}

export function showChecks({ checks, connect }) {
  const item = (check) =>
    element(
      "li",
      { class: check.is_ok ? "good" : "warning" },
      element(
        "span.sign",
        { role: "img", "aria-label": check.is_ok ? "passed" : "failed" },
        check.is_ok ? "✓" : "!",
      ),
      element(
        "div",
        {},
        element("h3", {}, check.subject),
        quiet(withCommands(check.finding, connect)),
        nextStep(check.next_step, connect),
      ),
    );
  const list = element("ul", {}, checks.map(item));
  renderPanel(
    "checks",
    heading("Checks"),
    checks.length > 0 ? list : quiet("This setup has no snapshot, certificate or cluster to check."),
  );
}
