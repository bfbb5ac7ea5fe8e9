// The dataflow as a graph, and as a table with all numbers.

import { html } from "./dom.js";
import { amount, duration, secondsBetween, share, UNKNOWN } from "./format.js";
import { layout } from "./layout.js";
import { Table } from "./parts.js";
import { skew } from "./samples.js";
import { trouble } from "./why.js";

const [WIDTH, HEIGHT, GAP_X, GAP_Y] = [180, 102, 28, 16];

/** Workers whose shares are drawn; of more there is only the table. */
const BARS_MAX = 16;

/** From this on one worker has clearly more to do than the others. */
const SKEWED = 2;

const STEP_HEADS = {
  Step: "",
  "Rows/s": "number",
  "Rows in": "number",
  "Rows out": "number",
  "Busy by worker": "number",
  Epoch: "number",
  "Event time behind": "number",
  Lag: "number",
  "Rows in state": "number",
};

const NAME_LENGTH = 22;

/** A name on two lines, the second cut if it is too long. */
function lines(name) {
  if (name.length <= NAME_LENGTH) return [name];
  const space = name.lastIndexOf(" ", NAME_LENGTH);
  const end = space > 0 ? space : NAME_LENGTH;
  const rest = name.slice(end).trim();
  return [name.slice(0, end), rest.length > NAME_LENGTH ? `…${rest.slice(1 - NAME_LENGTH)}` : rest];
}

/** A line through the places of `way`. */
function curve(way) {
  const x = (place) => place.layer * (WIDTH + GAP_X);
  const y = (place) => place.row * (HEIGHT + GAP_Y) + HEIGHT / 2;
  const parts = way.slice(1).map((place, at) => {
    const before = way[at];
    const [start, end] = [x(before) + WIDTH, x(place)];
    const middle = (start + end) / 2;
    return `C${middle},${y(before)} ${middle},${y(place)} ${end},${y(place)}${place.bend ? `h${WIDTH}` : ""}`;
  });
  return `M${x(way[0]) + WIDTH},${y(way[0])}${parts.join("")}`;
}

function Step({ step, place, rates, live, holds }) {
  const uneven = skew(rates.busy);
  const busiest = rates.busy && Math.max(...rates.busy);
  const behind = secondsBetween(step.watermark, live.at);
  const bars = rates.busy?.slice(0, BARS_MAX) ?? [];
  const bar = (WIDTH - 20) / Math.max(bars.length, 1);
  return html`
    <g class=${`step ${holds ? "holds" : ""}`} transform=${`translate(${place.layer * (WIDTH + GAP_X)},${place.row * (HEIGHT + GAP_Y)})`}>
      <title>${step.name}</title>
      <rect class="box" width=${WIDTH} height=${HEIGHT} rx="3" />
      ${lines(step.name).map((line, at) => html`<text x="10" y=${18 + at * 15} class="name">${line}</text>`)}
      ${
        rates.busy &&
        html`
          <text x="10" y="51">${amount(rates.rows)} rows/s</text>
          <text x=${WIDTH - 10} y="51" text-anchor="end">busy ${share(busiest)}</text>
        `
      }
      ${behind !== null && html`<text x="10" y="67" class="soft">${duration(behind)} behind</text>`}
      ${step.epoch !== null && html`<text x="10" y="83" class="soft">epoch ${step.epoch}</text>`}
      ${uneven >= SKEWED && html`<text x=${WIDTH - 10} y="83" text-anchor="end" class="skew">skew ${uneven.toFixed(1)}</text>`}
      ${bars.map(
        (part, at) => html`
        <rect class="rail" x=${10 + at * bar} y="91" width=${bar - (bars.length > 1 ? 2 : 0)} height="4" />
        <rect class="busy" x=${10 + at * bar} y="91" width=${(bar - (bars.length > 1 ? 2 : 0)) * part} height="4" />
      `,
      )}
    </g>
  `;
}

function Graph({ live, samples, holding }) {
  const { places, ways, columns, rows } = layout(live.steps);
  const [width, height] = [columns * (WIDTH + GAP_X) - GAP_X, rows * (HEIGHT + GAP_Y) - GAP_Y];
  const byId = new Map(live.steps.map((step) => [step.id, step]));
  return html`
    <div class="wide" tabindex="0" role="group" aria-label="Dataflow">
      <svg class="dataflow" width=${width + 4} height=${height + 4} viewBox=${`-2 -2 ${width + 4} ${height + 4}`}>
        ${ways.map(({ from, to, way }) => html`<path key=${`${from} ${to}`} d=${curve(way)} />`)}
        ${places.map(
          (place) => html`
          <${Step}
            key=${place.id}
            step=${byId.get(place.id)}
            place=${place}
            rates=${samples.step(place.id)}
            live=${live}
            holds=${place.id === holding}
          />
        `,
        )}
      </svg>
    </div>
  `;
}

function Steps({ live, samples, holding }) {
  const row = (step) => {
    const { rows, busy } = samples.step(step.id);
    return html`
      <tr key=${step.id} class=${step.id === holding ? "holds" : ""}>
        <th scope="row">${step.name}</th>
        <td class="number">${amount(rows)}</td>
        <td class="number">${amount(step.rows_in)}</td>
        <td class="number">${amount(step.rows_out)}</td>
        <td class="number">${busy ? busy.map(share).join(" ") : UNKNOWN}</td>
        <td class="number">${step.epoch ?? UNKNOWN}</td>
        <td class="number">${duration(secondsBetween(step.watermark, live.at))}</td>
        <td class="number">${amount(step.lag)}</td>
        <td class="number">${amount(step.state_rows)}</td>
      </tr>
    `;
  };
  return html`
    <details>
      <summary>Steps in numbers</summary>
      <${Table} heads=${STEP_HEADS}>${live.steps.map(row)}<//>
    </details>
  `;
}

export function Dataflow({ live, samples }) {
  const holding = trouble(live)?.step;
  return html`
    <section>
      <h2>Dataflow</h2>
      ${
        live?.steps?.length
          ? [Graph, Steps].map((view) => html`<${view} live=${live} samples=${samples} holding=${holding} />`)
          : html`<p class="soft">Unknown.</p>`
      }
    </section>
  `;
}
