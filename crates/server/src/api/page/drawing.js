// Turns the layout of a dataflow into pixels: from left to right if its text can be read so, else from top to bottom.

import { layout } from "./layout.js";

const HEIGHT = 100;
const [WIDTH_MIN, WIDTH_MAX] = [140, 300];

/** Pixels between two layers, and between two boxes of a layer. */
const [GAP_ALONG, GAP_ACROSS] = [24, 10];

/** Below this scale the text of a box is hard to read. */
const LEGIBLE = 0.85;

const span = (count, size, gap) => count * (size + gap) - gap;

/** Returns the size of the drawing of `boxes` for a window that is `room` wide, a rectangle by id for each box, and an SVG path for each edge. */
export function draw(boxes, room) {
  const { places, ways, columns: layers, rows } = layout(boxes);
  const widthAcross = span(layers, WIDTH_MIN, GAP_ALONG);
  const downwards = room < widthAcross * LEGIBLE && span(rows, WIDTH_MIN, GAP_ACROSS) < widthAcross;
  const [abreast, gap] = downwards ? [rows, GAP_ACROSS] : [layers, GAP_ALONG];
  const width = Math.min(Math.max((room + gap) / abreast - gap, WIDTH_MIN), WIDTH_MAX);

  // a box is `length` long in the direction of the flow, and `breadth` across it
  const [length, breadth] = downwards ? [HEIGHT, width] : [width, HEIGHT];
  const point = (along, across) => (downwards ? [across, along] : [along, across]);
  const start = (place) => place.layer * (length + GAP_ALONG);
  const side = (place) => place.row * (breadth + GAP_ACROSS);
  const middle = (place) => side(place) + breadth / 2;

  const curve = (from, to) => {
    const turn = start(to) - GAP_ALONG / 2;
    const through = to.bend ? `L${point(start(to) + length, middle(to))}` : "";
    return `C${point(turn, middle(from))} ${point(turn, middle(to))} ${point(start(to), middle(to))}${through}`;
  };
  const path = ({ way }) =>
    `M${point(start(way[0]) + length, middle(way[0]))}${way
      .slice(1)
      .map((to, at) => curve(way[at], to))
      .join("")}`;
  const rectangle = (place) => {
    const [left, top] = point(start(place), side(place));
    return [place.id, { left: `${left}px`, top: `${top}px`, width: `${width}px`, height: `${HEIGHT}px` }];
  };
  const size = point(span(layers, length, GAP_ALONG), span(rows, breadth, GAP_ACROSS));
  return { width: size[0], height: size[1], rectangles: new Map(places.map(rectangle)), paths: ways.map(path) };
}
