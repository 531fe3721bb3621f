// The first steps with an empty server.

import { byId, element, renderPanel } from "./dom.js";
import { sum } from "./format.js";
import { cliCommand, heading, quiet } from "./parts.js";

// The panel stays while its first commands are tried.
const KEYS_MAX = 9;
const READS_MAX = 99;

export function showWelcome(overview) {
  const { total, hour, health, connect } = overview;
  const isNew = health === "ok" && total.keys <= KEYS_MAX && sum(hour.hits) + sum(hour.misses) <= READS_MAX;
  byId("welcome").hidden = !isNew;
  if (!isNew) return;
  const cli = (words) => cliCommand(words, overview);
  const step = (title, text, ...commands) =>
    element(
      "li",
      {},
      element("div", {}, element("h3", {}, title), quiet(text)),
      element("div", {}, commands),
    );
  const gateway =
    connect.gateway_port > 0 ? ` Those without cluster support use port ${connect.gateway_port}.` : "";
  renderPanel(
    "welcome",
    heading(total.keys === 0 ? "The cache is empty" : "The cache has its first keys", "three things to try"),
    element(
      "ol",
      {},
      step(
        "Store a key",
        `Any Redis client can connect.${gateway}`,
        cli("SET greeting hello EX 60"),
        cli("GET greeting"),
      ),
      step(
        "Stop stampedes",
        "After a miss, one caller loads the value while the others wait for it.",
        cli('PREFIX SET "page:" GUARD yes'),
      ),
      step(
        "Watch it work",
        "Read the key a thousand times. The charts below follow within a second.",
        cli("-r 1000 -i 0.005 GET greeting > /dev/null"),
      ),
    ),
  );
}
