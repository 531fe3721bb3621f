// The first steps with an empty server.

import { byId, element, renderPanel } from "./dom.js";
import { sum } from "./format.js";
import { command, heading, quiet } from "./parts.js";

// The panel stays while its first commands are tried.
const KEYS_MAX = 9;
const READS_MAX = 99;

// The options for the node's client port. The host is the one at which the browser has reached the node.
function addressOptions({ port, tls_port }) {
  const host = location.hostname.replace(/^\[|\]$/g, "");
  return [
    !["localhost", "127.0.0.1"].includes(host) && `-h ${host}`,
    (port || tls_port) !== 6379 && `-p ${port || tls_port}`,
    port === 0 && "--tls",
  ];
}

export function showWelcome({ total, hour, health, connect, is_cluster }) {
  const isNew = health === "ok" && total.keys <= KEYS_MAX && sum(hour.hits) + sum(hour.misses) <= READS_MAX;
  byId("welcome").hidden = !isNew;
  if (!isNew) return;
  const line = (program, ...words) =>
    command([program, ...addressOptions(connect), ...words].filter(Boolean).join(" "));
  const cli = (words) => line("redis-cli", is_cluster && "-c", connect.needs_password && "--askpass", words);
  const step = (title, text, ...commands) =>
    element(
      "li",
      {},
      element("div", {}, element("h3", {}, title), quiet(text)),
      element("div", {}, commands),
    );
  const gateway =
    connect.gateway_port > 0 ? ` Those without cluster support use port ${connect.gateway_port}.` : "";
  const benchmark = line(
    "redis-benchmark",
    is_cluster && "--cluster",
    connect.needs_password && "-a PASSWORD",
    "-t set,get -n 20000 -r 10000 -q",
  );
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
      step("Watch it work", "Send some traffic. The charts below follow within a second.", benchmark),
    ),
  );
}
