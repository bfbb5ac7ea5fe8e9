// What a pipeline did before: its checkpoints, and the attempts to run it.

import { html } from "./dom.js";
import { bytes, counted, duration, secondsBetween, UNKNOWN } from "./format.js";
import { Problem, Table, Time } from "./parts.js";

const CHECKPOINTS_LISTED = 5;

const ATTEMPT_HEADS = {
  Attempt: "number",
  Version: "number",
  Node: "",
  Started: "",
  "Ran for": "number",
  Outcome: "",
  Error: "",
  Output: "unnamed",
};

/** The durations of checkpoints as bars, the newest at the right. */
function Durations({ checkpoints }) {
  const [width, height] = [8, 48];
  const top = Math.max(...checkpoints.map((checkpoint) => checkpoint.duration ?? 0), 0.001);
  const bar = ({ epoch, duration: seconds, bytes: size }, at) => {
    const tall = Math.max(((seconds ?? 0) / top) * height, 1);
    const x = (checkpoints.length - 1 - at) * width;
    return html`<rect key=${epoch} x=${x} y=${height - tall} width=${width - 2} height=${tall}>
      <title>${`epoch ${epoch}: ${duration(seconds)}, ${bytes(size)}`}</title>
    </rect>`;
  };
  return html`
    <svg class="bars" width=${checkpoints.length * width} height=${height} role="img" aria-label=${`They took up to ${duration(top)}`}>
      ${checkpoints.map(bar)}
    </svg>
  `;
}

export function Checkpoints({ live, silent, last, savepoints }) {
  const newest = silent ? "Unknown." : last == null ? "There is none yet." : `The last one has epoch ${last}.`;
  const checkpoints = live?.checkpoints ?? [];
  const row = ({ epoch, at, duration: seconds, bytes: size }) => html`
    <tr key=${epoch}>
      <td class="number">${epoch}</td>
      <td><${Time} at=${at} /></td>
      <td class="number">${duration(seconds)}</td>
      <td class="number">${bytes(size)}</td>
    </tr>
  `;
  return html`
    <section>
      <h2>Checkpoints</h2>
      ${
        checkpoints.length > 0
          ? html`
            <${Durations} checkpoints=${checkpoints} />
            <${Table} heads=${{ Epoch: "number", At: "", Took: "number", Size: "number" }}>
              ${checkpoints.slice(0, CHECKPOINTS_LISTED).map(row)}
            <//>
          `
          : html`<p class="soft">${newest}</p>`
      }
      ${savepoints.length > 0 && html`<p>${counted(savepoints.length, "savepoint")}: ${savepoints.join(", ")}</p>`}
    </section>
  `;
}

export function Attempts({ attempts, active, shown, show }) {
  const row = ({ attempt, version, node, started, ended, how, error }, at) => html`
    <tr key=${attempt}>
      <td class="number">${attempt}</td>
      <td class="number">${version}</td>
      <td>${node ?? UNKNOWN}</td>
      <td><${Time} at=${started} /></td>
      <td class="number">${ended && duration(secondsBetween(started, ended))}</td>
      <td>${how === "stopped" && attempts[at - 1]?.took_over ? "handed over" : (how ?? (active && at === 0 ? "runs" : UNKNOWN))}</td>
      <td class="error">${error && html`<details><summary>${error.detail}</summary><${Problem} problem=${error} /></details>`}</td>
      <td class="last">
        <button aria-pressed=${shown === attempt} aria-label=${`Output of attempt ${attempt}`} onClick=${() => show(attempt)}>Output</button>
      </td>
    </tr>
  `;
  return html`
    <section>
      <h2>Attempts</h2>
      ${
        attempts.length === 0
          ? html`<p class="soft">It was not started yet.</p>`
          : html`<${Table} kind="attempts" heads=${ATTEMPT_HEADS}>${attempts.map(row)}<//>`
      }
    </section>
  `;
}
