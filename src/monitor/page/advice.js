// The hit ratio that more or less memory would give, and the suggested rules.

import { element, renderPanel } from "./dom.js";
import { percent, size } from "./format.js";
import { cliCommand, heading, withCommands } from "./parts.js";
import { areaLine, placeAt } from "./plot.js";

// The scale spans at least this much hit ratio, so that a flat curve looks flat.
const SPAN_MIN = 0.1;

export function showAdvice(overview) {
  const { advice, connect } = overview;
  const sentences = advice.sentences.map((sentence) => element("p", {}, withCommands(sentence, connect)));
  const rule = (suggested) =>
    element("li", {}, element("p", {}, suggested.reason), cliCommand(suggested.command, overview));
  renderPanel(
    "advice",
    heading("What memory is worth", "the predicted hit ratio"),
    element(
      "div.worth",
      {},
      advice.curve.length > 1 && curve(advice.curve),
      element("div.sentences", {}, sentences),
    ),
    advice.rules.length > 0 && [
      element("h3", {}, "Suggested rules"),
      element("ul.rules", {}, advice.rules.map(rule)),
    ],
  );
}

// Memory is on a logarithmic scale. The points at which it doubles have labels.
function curve(points) {
  const ratios = points.map((point) => point.hit_ratio);
  const top = Math.max(...ratios, SPAN_MIN);
  const bottom = Math.max(Math.min(...ratios) - SPAN_MIN, 0);
  const doublings = (point) => Math.log2(point.factor / points[0].factor);
  const place = (point) => ({
    x: doublings(point) / doublings(points.at(-1)),
    y: (point.hit_ratio - bottom) / (top - bottom),
  });
  const labels = (point) => {
    const attributes = { class: point.factor === 1 && "present", ...placeAt(place(point)) };
    return [
      element("span.point", attributes),
      element("span.ratio", attributes, percent(point.hit_ratio)),
      element(
        "span.tick",
        attributes,
        size(point.limit_bytes),
        element("small", {}, point.factor === 1 ? "now" : `× ${point.factor}`),
      ),
    ];
  };
  const labelled = points.filter((point) => Number.isInteger(Math.log2(point.factor)));
  return element("div.plot", {}, areaLine(points.map(place)), labelled.map(labels));
}
