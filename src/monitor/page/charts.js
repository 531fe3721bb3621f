// The five charts, with the events as marks. Pointing at one shows the values of that moment in all of them.

import { byId, element, render, renderPanel } from "./dom.js";
import { NO_VALUE, duration, hitRatio, latency, percent, short, size, timeOfDay } from "./format.js";
import { areaLine, placeAt } from "./plot.js";

// A young server's charts are this many steps wide, and fill from the right.
const STEPS_MIN = 60;
// An event belongs to the moment if it is at most this share of the width away.
const EVENT_REACH = 0.02;
const MOMENT_EVENTS_MAX = 3;
// The share of the width that an arrow key moves.
const KEY_STEPS = { ArrowLeft: -0.02, ArrowRight: 0.02 };

// `value` and `second` take a load, as in `Overview::total`. `top` gives the end of the scale for the largest value.
const CHARTS = [
  {
    title: "Requests",
    class: "requests",
    value: (load) => load.requests,
    format: short,
    unit: "/s",
    top: roundUp,
  },
  {
    title: "Hit ratio",
    class: "hits",
    value: hitRatio,
    format: percent,
    top: () => 1,
    second: (load) => load.evictions,
    note: (load) => `${short(load.evictions)} evictions/s`,
  },
  {
    title: "Latency, p99",
    class: "latency",
    value: (load) => load.p99_us || null,
    format: latency,
    top: roundUp,
  },
  { title: "Errors", class: "errors", value: (load) => load.errors, format: short, unit: "/s", top: roundUp },
  {
    title: "Memory",
    class: "memory",
    value: (load) => load.used_bytes,
    format: size,
    top: (largest, total) => Math.max(largest, total.limit_bytes, 1),
    note: (_, total) => (total.limit_bytes > 0 ? `of ${size(total.limit_bytes)}` : "no limit"),
  },
];

let shownOverview = null;
// The position of the pointer in a chart, from 0 to 1; null for the present.
let pointerX = null;

// The next round number, such as 200 for 170.
function roundUp(number) {
  const magnitude = 10 ** Math.floor(Math.log10(Math.max(number, 1)));
  return magnitude * [1, 1.5, 2, 3, 4, 6, 8, 10].find((factor) => factor * magnitude >= number);
}

// The steps of a series as loads with rates per second, and the events, each with its position `x`.
function timeline(series, events) {
  const length = series.requests.length;
  const widthMs = Math.max(length, STEPS_MIN) * series.step_ms;
  const lastMs = series.start_ms + (length - 1) * series.step_ms;
  const position = (ms) => Math.min(1 - (lastMs - ms) / (widthMs - series.step_ms), 1);
  const steps = series.requests.map((_, step) => {
    const atMs = series.start_ms + step * series.step_ms;
    const load = {
      atMs,
      x: position(atMs),
      p99_us: series.p99_us[step],
      used_bytes: series.used_bytes[step],
    };
    for (const column of ["requests", "hits", "misses", "evictions", "errors"]) {
      load[column] = (series[column][step] * 1000) / series.step_ms;
    }
    return load;
  });
  const marks = events.map((event) => ({ ...event, x: position(event.at_ms) })).filter((mark) => mark.x >= 0);
  return { steps, marks, widthMs };
}

export function showCharts(overview) {
  shownOverview = overview;
  const line = timeline(overview[byId("range").querySelector(":checked").value], overview.events);
  const distance = (step) => Math.abs(step.x - pointerX);
  const isPointing = pointerX !== null && line.steps.length > 0;
  const pointed = isPointing
    ? line.steps.reduce((best, step) => (distance(step) < distance(best) ? step : best))
    : null;
  renderPanel(
    "charts",
    CHARTS.map((chart) => figure(chart, line, pointed, overview.total)),
  );
  render(
    byId("moment"),
    pointed
      ? moment(pointed, line.marks)
      : [element("b", {}, "Now"), "Point at a chart for earlier values. Dots are events."],
  );
}

function moment(step, marks) {
  const near = marks.filter((mark) => Math.abs(mark.x - step.x) <= EVENT_REACH).slice(-MOMENT_EVENTS_MAX);
  return [element("b", {}, timeOfDay(step.atMs)), near.map((mark) => mark.text).join(" · ")];
}

function figure(chart, { steps, marks, widthMs }, pointed, total) {
  const largest = (value) => Math.max(0, ...steps.map(value));
  const point = (step, value, top) => ({ x: step.x, y: value(step) === null ? null : value(step) / top });
  const top = chart.top(largest(chart.value), total);
  // The second line keeps to the lower part, away from the first.
  const secondTop = chart.second && 3 * largest(chart.second);
  const load = pointed ?? total;
  const value = chart.value(load);
  return element(
    "figure.card",
    { class: chart.class },
    element("figcaption", {}, chart.title),
    element(
      "p.reading",
      {},
      element(
        "strong",
        {},
        value === null ? NO_VALUE : chart.format(value),
        chart.unit && element("small", {}, chart.unit),
      ),
      chart.note && element("span.note", {}, chart.note(load, total)),
    ),
    element(
      "div.plot",
      {},
      areaLine(steps.map((step) => point(step, chart.value, top))),
      secondTop > 0 &&
        areaLine(
          steps.map((step) => point(step, chart.second, secondTop)),
          "second",
        ),
      element("span.top", {}, chart.format(top)),
      marks.map((mark) => element("span.mark", { class: mark.is_warning && "warning", ...placeAt(mark) })),
      pointed && element("span.cursor", placeAt(pointed)),
      pointed && value !== null && element("span.point", placeAt(point(pointed, chart.value, top))),
    ),
    element("p.axis", {}, element("span", {}, `${duration(widthMs)} ago`), element("span", {}, "now")),
  );
}

function pointAt(x) {
  pointerX = x === null ? null : Math.min(Math.max(x, 0), 1);
  showCharts(shownOverview);
}

function followPointer(event) {
  const box = event.target.closest("figure")?.querySelector(".plot").getBoundingClientRect();
  pointAt(box ? (event.clientX - box.left) / box.width : null);
}

export function listenToCharts() {
  const charts = byId("charts");
  for (const type of ["pointerdown", "pointermove"]) charts.addEventListener(type, followPointer);
  for (const type of ["pointerleave", "blur"]) charts.addEventListener(type, () => pointAt(null));
  charts.addEventListener("keydown", ({ key }) => {
    if (key in KEY_STEPS) pointAt((pointerX ?? 1) + KEY_STEPS[key]);
    else if (key === "Escape") pointAt(null);
  });
  byId("range").addEventListener("change", () => pointAt(null));
}
