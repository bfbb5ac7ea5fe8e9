// A small chart of some series over time. It is a slider too: the pointer or the arrow keys choose the time whose values it shows.

import { html } from "./dom.js";
import { duration, share, time } from "./format.js";
import { Measured } from "./measured.js";

const HEIGHT = 88;

/** Pixels around the lines: the labels of the axes are at the left and below. */
const [LEFT, RIGHT, TOP, BOTTOM] = [56, 4, 7, 18];

/** Points that are more intervals apart than this have a gap between them. */
const GAP_INTERVALS = 2.5;

/** Pixels that a label of the time axis needs. */
const LABEL_WIDTH = 56;

const MINUTE_MS = 60_000;

/** The least round number that is at least `value`, and whose half is round too. */
function roundUp(value, format) {
  if (format === share && value < 0.1) return 0.1;
  const unit = format === duration ? ([86400, 3600, 60].find((seconds) => value > seconds) ?? 1) : 1;
  const power = unit * 10 ** Math.floor(Math.log10(value / unit));
  return [1, 2, 4, 6, 8, 10].map((factor) => factor * power).find((round) => round >= value) ?? value;
}

/** Whole minutes from `from` to `to`, as many as there is room for. */
function minutes(from, to, room) {
  const step =
    MINUTE_MS * ([1, 2, 5, 10, 15].find((count) => (count * MINUTE_MS * room) / (to - from) >= LABEL_WIDTH) ?? 30);
  const first = Math.ceil(from / step);
  return Array.from({ length: Math.floor(to / step) - first + 1 }, (_, at) => (first + at) * step);
}

/** The runs of `points` that have `field`, come from one attempt, and follow each other without a gap. */
export function runsOf(points, field, interval) {
  const runs = [];
  points.forEach((point, at) => {
    if (point[field] === null) return;
    const before = points[at - 1];
    const follows =
      before &&
      before[field] !== null &&
      before.attempt === point.attempt &&
      point.ms - before.ms <= interval * 1000 * GAP_INTERVALS;
    if (follows) runs.at(-1).push(point);
    else runs.push([point]);
  });
  return runs;
}

function Plot({ width, series, format, points, interval, from, to, cursor, point }) {
  const values = points.flatMap((point) => series.map(({ field }) => point[field])).filter((value) => value !== null);
  const [most, least] = [Math.max(0, ...values), Math.min(0, ...values)];
  const top = most > 0 ? roundUp(most, format) : least < 0 ? 0 : 2;
  const bottom = least < 0 ? -roundUp(-least, format) : 0;
  const room = width - LEFT - RIGHT;
  const x = (ms) => LEFT + ((ms - from) / (to - from)) * room;
  const y = (value) => TOP + ((top - value) / (top - bottom)) * (HEIGHT - TOP - BOTTOM);
  // `h0` makes a dot of a run that has one point
  const line = (field) =>
    runsOf(points, field, interval).map(
      (run) => `M${run.map((point) => `${x(point.ms).toFixed(1)},${y(point[field]).toFixed(1)}`).join("L")}h0`,
    );
  const level = (value) => html`
    <line x1=${LEFT} x2=${width - RIGHT} y1=${y(value)} y2=${y(value)} />
    ${values.length > 0 && html`<text x=${LEFT - 6} y=${y(value) + 4} text-anchor="end">${value === 0 ? 0 : format(value)}</text>`}
  `;
  const minute = (ms) => html`
    <line x1=${x(ms)} x2=${x(ms)} y1=${y(bottom)} y2=${y(bottom) + 4} />
    ${x(ms) < width - 16 && html`<text x=${x(ms)} y=${HEIGHT - 2} text-anchor="middle">${new Date(ms).toISOString().slice(11, 16)}</text>`}
  `;
  const follow = (event) => {
    const pixel = event.clientX - event.currentTarget.getBoundingClientRect().left;
    point(Math.min(Math.max(from + ((pixel - LEFT) / room) * (to - from), from), to));
  };
  return html`
    <svg width=${width} height=${HEIGHT} aria-hidden="true" onPointerMove=${follow} onPointerDown=${follow}>
      ${[bottom, (bottom + top) / 2, top].map(level)} ${minutes(from, to, room).map(minute)}
      ${values.length === 0 && html`<text x=${LEFT + room / 2} y=${y(top / 2) - 8} text-anchor="middle">not measured</text>`}
      ${series.map(({ field }, at) => html`<path class=${`series-${at}`} d=${line(field).join("")} />`).reverse()}
      ${cursor !== null && html`<line class="cursor" x1=${x(cursor)} x2=${x(cursor)} y1=${TOP} y2=${y(bottom)} />`}
    </svg>
  `;
}

/**
 * `series` are {field, label}, `points` have these fields and their time `ms`, from `from` to `to`.
 * `cursor` is the chosen time, or null for the newest values; `point` is called with the next one.
 * `isCurrent` is false if the newest values may be old.
 */
export function Chart(props) {
  const { title, series, format, points, interval, from, to, cursor, point, isCurrent } = props;
  const wanted = cursor ?? points.at(-1).ms;
  const nearest = points.reduce((best, next) =>
    Math.abs(next.ms - wanted) < Math.abs(best.ms - wanted) ? next : best,
  );
  const shown = Math.abs(nearest.ms - wanted) <= interval * 1000 ? nearest : { ms: wanted };
  const clock = time(new Date(shown.ms).toISOString());
  const onKeyDown = (event) => {
    const minute = Math.round(60 / interval);
    const moves = { ArrowLeft: -1, ArrowRight: 1, PageDown: -minute, PageUp: minute, Home: -Infinity, End: Infinity };
    if (!(event.key in moves)) return;
    event.preventDefault();
    point(points[Math.min(Math.max(points.indexOf(nearest) + moves[event.key], 0), points.length - 1)].ms);
  };
  const value = ({ field, label }, at) =>
    html`<span class=${label && `key series-${at}`}>${label} ${format(shown[field])}</span>`;
  return html`
    <div
      class="chart"
      role="slider"
      tabindex="0"
      aria-label=${title}
      aria-valuemin=${from}
      aria-valuemax=${to}
      aria-valuenow=${shown.ms}
      aria-valuetext=${`${clock}: ${series.map(({ field, label = "" }) => `${label} ${format(shown[field])}`.trim()).join(", ")}`}
      onKeyDown=${onKeyDown}
      onFocus=${() => point(wanted)}
      onBlur=${() => point(null)}
      onPointerLeave=${({ pointerType }) => pointerType === "mouse" && point(null)}
    >
      <p><span class="soft">${title}${(cursor !== null || !isCurrent) && ` at ${clock}`}</span> ${series.map(value)}</p>
      <${Measured} draw=${(width) => html`<${Plot} ...${props} width=${width} cursor=${cursor && Math.max(shown.ms, from)} />`} />
    </div>
  `;
}
