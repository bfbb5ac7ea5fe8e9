// Small pieces that several pages have.

import { Advice } from "./advice.js";
import { html } from "./dom.js";
import { duration, time } from "./format.js";

/** The status of a pipeline or a node. While the server is silent nobody knows it. */
export const Status = ({ status, silent }) =>
  silent
    ? html`<span class="status unknown" title=${`${status} when the server last answered`}>unknown</span>`
    : html`<span class=${`status ${status}`}>${status}</span>`;

/** Stands for a page until the server has answered. */
export const Waiting = ({ silent }) =>
  html`<p class="soft">${silent ? "Unknown: the server does not answer." : "Asking the server …"}</p>`;

/** True if a process runs, or is about to. */
export const isActive = (status) => ["starting", "running", "restarting", "stopping"].includes(status);

/** True if a process runs the pipeline. During a handover that is the earlier version, and the status is that of the new one. */
export const isRunning = ({ status, follower }) => status === "running" || (status === "starting" && Boolean(follower));

/** Text with its `code` set as such. */
export const Prose = ({ text }) => text.split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

/** A time of day that says its age when it is pointed at. */
export const Time = ({ at }) =>
  html`<time datetime=${at} title=${at && `${at}, ${duration((Date.now() - Date.parse(at)) / 1000)} ago`}>${time(at)}</time>`;

/** What the names of figures mean. */
export const NOTES = {
  "Read/s": "Rows that the sources read",
  "Delivered/s": "Rows that become visible in the targets and views",
  "Rows/s": "Rows that a source reads, an operator receives, or a sink delivers",
  Lag: "Rows that have not been read yet",
  Unread: "The lag of the sources: rows that have not been read yet",
  Waiting: "Rows that have reached a sink, and are not visible in its target yet",
  Oldest: "Time since the oldest waiting row reached the sink",
  Delivered: "Rows that have become visible in the target or view",
  "Event time behind": "How far the watermark is behind the clock",
  Workers: "Worker threads in use, out of the node's slots",
  "Step in the plan": "The name of the step in metrics and messages",
  Epoch: "The last epoch that all workers have completed",
  Late: "Rows that steps have dropped behind the watermark in this attempt. With ≤, some may be those of a joined table",
  Bad: "Records that could not be decoded or computed in this attempt",
  Skipped: "Rows that a target has refused, and that --skip-refused has dropped in this attempt",
};

/** A table with `heads`: their names, and the class of each, such as `number`. It scrolls by itself in a narrow window. */
export const Table = ({ kind, heads, children }) => html`
  <div class="wide">
    <table class=${kind}>
      <thead>
        <tr>
          ${Object.entries(heads).map(([name, kind]) => html`<th scope="col" class=${kind} title=${NOTES[name]}><span>${name}</span></th>`)}
        </tr>
      </thead>
      <tbody>${children}</tbody>
    </table>
  </div>
`;

/** The line of a definition that a mistake is in, with the mistake underlined. */
function Excerpt({ place }) {
  const characters = [...place.text];
  const [start, end] = [place.column - 1, place.column - 1 + Math.max(place.length, 1)];
  const part = (from, to) => characters.slice(from, to).join("");
  return html`<pre class="excerpt"><span class="soft">${place.file}:${place.line}:${place.column}</span>
${part(0, start)}<mark>${part(start, end)}</mark>${part(end)}</pre>`;
}

/** What is wrong, where, and what helps. */
export const Problem = ({ problem }) => html`
  ${[problem, ...(problem.also ?? [])].map(
    ({ detail, place, help }) => html`
      <div class="problem">
        <p><${Prose} text=${detail} /></p>
        ${place && html`<${Excerpt} place=${place} />`}
        ${help && html`<p class="soft"><${Advice} text=${help} /></p>`}
      </div>
    `,
  )}
`;
