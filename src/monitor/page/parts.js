// The parts that several panels have: headings, tables, bars, and commands with a button that copies them.

import { element } from "./dom.js";

const COPIED_MS = 1500;

export const heading = (title, note) => element("h2", {}, title, note && element("small", {}, note));

export const quiet = (text) => element("p.quiet", {}, text);

// `share` is from 0 to 1.
export const bar = (share) => element("span.bar", { "--share": Math.min(share || 0, 1).toFixed(3) });

// Each column has a `title`, a function `cell` from a row to its content, and may have a `class`.
export function table(columns, rows, rowAttributes = () => ({})) {
  const titles = columns.map((column) => element("th", { class: column.class, scope: "col" }, column.title));
  const cells = (row) => columns.map((column) => element("td", { class: column.class }, column.cell(row)));
  const body = rows.map((row) => element("tr", rowAttributes(row), cells(row)));
  return element("table", {}, element("thead", {}, element("tr", {}, titles)), element("tbody", {}, body));
}

function command(text) {
  const button = element("button.copy", { type: "button", "aria-label": `Copy ${text}` });
  return element("span.command", {}, element("code", {}, text), button);
}

// The flags for the node's client port. The host is the one at which the browser has reached the node.
function addressFlags({ port, tls_port, needs_password }) {
  const host = location.hostname.replace(/^\[|\]$/g, "");
  const flags = [
    !["localhost", "127.0.0.1"].includes(host) && `-h ${host}`,
    `-p ${port || tls_port}`,
    port === 0 && "--tls",
    needs_password && "-a PASSWORD",
  ];
  return flags.filter(Boolean).join(" ");
}

// The command that sends `words` to the node.
export const cliCommand = (words, { connect, is_cluster }) =>
  command(`larder cli ${addressFlags(connect)}${is_cluster ? " -c" : ""} ${words}`);

// A line of the server, in which commands stand in backticks. Those for a cluster get the node's address.
export function withCommands(text, connect) {
  const addressed = (part) => (part.startsWith("larder cluster ") ? `${part} ${addressFlags(connect)}` : part);
  return text.split("`").map((part, position) => (position % 2 === 1 ? command(addressed(part)) : part));
}

export const nextStep = (text, connect) =>
  text && element("p.next", {}, element("b", {}, "Next"), withCommands(text, connect));

// Handles a click anywhere on the page.
export async function copyCommand({ target }) {
  if (!target.matches("button.copy")) return;
  const code = target.previousElementSibling;
  try {
    await navigator.clipboard.writeText(code.textContent);
  } catch {
    // Browsers have that clipboard only for HTTPS and localhost. If the older way fails too, the text stays selected.
    getSelection().selectAllChildren(code);
    if (!document.execCommand("copy")) return;
    getSelection().removeAllRanges();
  }
  target.classList.add("copied");
  setTimeout(() => target.classList.remove("copied"), COPIED_MS);
}
