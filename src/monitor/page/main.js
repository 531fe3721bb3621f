// Starts the page: connects the poller, the panels and the controls.

import { showAdvice } from "./advice.js";
import { listenToCharts, showCharts } from "./charts.js";
import { showNodes, showSlots } from "./cluster.js";
import { byId } from "./dom.js";
import { showNames } from "./names.js";
import { copyCommand } from "./parts.js";
import { Poller } from "./poll.js";
import { showChecks, showEvents, showHealth, showSilence } from "./status.js";
import { showWelcome } from "./welcome.js";

const PANELS = [
  showHealth,
  showWelcome,
  showCharts,
  showNodes,
  showSlots,
  showEvents,
  showNames,
  showAdvice,
  showChecks,
];

// The last overview, and its arrival by the browser's clock.
let last = null;

const poller = new Poller({
  onOverview(overview) {
    last = { overview, arrivalMs: Date.now() };
    document.body.classList.remove("stale");
    document.querySelector("main").hidden = false;
    showAccess(overview);
    for (const show of PANELS) show(overview);
  },
  onFailure(reason) {
    document.body.classList.add("stale");
    showSilence(reason, last);
  },
  onRefusal(reason) {
    byId("refusal").textContent = reason;
  },
});

function showAccess({ has_names, connect }) {
  byId("names").hidden = !has_names;
  byId("locked").hidden = has_names;
  byId("sign-in").hidden = !connect.needs_password;
  byId("withheld").hidden = connect.needs_password;
  byId("sign-out").hidden = !poller.isSignedIn;
}

byId("sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  byId("refusal").textContent = "";
  poller.signIn(byId("user").value, byId("password").value);
  byId("password").value = "";
});
byId("sign-out").addEventListener("click", () => poller.signOut());
byId("unencrypted").hidden = isSecureContext;
document.addEventListener("click", copyCommand);
listenToCharts();
poller.restart();
