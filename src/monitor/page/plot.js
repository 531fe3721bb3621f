// Lines and areas in SVG. A point is { x, y }, both from 0 to 1, with y upwards. CSS stretches the drawing.

import { element } from "./dom.js";

const SIDE = 1000;

const coordinates = ({ x, y }) => `${(x * SIDE).toFixed(1)},${((1 - y) * SIDE).toFixed(1)}`;

// Splits points at those whose y is null.
function segments(points) {
  const found = [[]];
  for (const point of points) {
    if (point.y === null) found.push([]);
    else found.at(-1).push(point);
  }
  return found.filter((segment) => segment.length > 0);
}

// A line with the area below it. It has a gap where y is null.
export function areaLine(points, className) {
  let line = "";
  let area = "";
  for (const segment of segments(points)) {
    const path = segment.map(coordinates).join("L");
    // "h0" makes a single point visible.
    line += `M${path}h0`;
    area += `M${coordinates({ x: segment[0].x, y: 0 })}L${path}V${SIDE}Z`;
  }
  const attributes = {
    class: className,
    viewBox: `0 0 ${SIDE} ${SIDE}`,
    preserveAspectRatio: "none",
    "aria-hidden": "true",
  };
  return element("svg", attributes, element("path.area", { d: area }), element("path.line", { d: line }));
}

// The attributes that place an element over the drawing.
export const placeAt = ({ x, y = 0 }) => ({ "--x": x.toFixed(4), "--y": y.toFixed(4) });
