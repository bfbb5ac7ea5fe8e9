// @ts-check
// The account of each table's rows: how many were read or dropped, and how many its target has or waits for.

import { Component, html } from "./dom.js";
import { amount, duration, UNKNOWN } from "./format.js";
import { Table } from "./parts.js";
import { trouble } from "./why.js";

/** @typedef {{ rows: number, late_rows: number, shared_late_rows: number, bad_records: number }} Reading */
/** @typedef {{ delivered_rows: number, skipped_rows: number, waiting_rows: number, waiting_seconds: number }} Delivery */
/** @typedef {{ name: string, reading: Reading | null, is_written: boolean, delivery: Delivery | null }} Account */

const FIRST_SHOWN = 8;

const SOURCE_HEADS = { Source: "", Read: "number", Late: "number", Bad: "number" };
const SINK_HEADS = { "Sink or view": "", Delivered: "number", Skipped: "number", Waiting: "number", Oldest: "number" };

/** The age of the oldest waiting row, if there is one. @param {Delivery | null | undefined} delivery */
export const oldest = (delivery) => (delivery?.waiting_rows ? duration(delivery.waiting_seconds) : null);

/** An account is exact, unlike a rate. @param {number | undefined} rows @param {boolean} isMarked */
const cell = (rows, isMarked = false, prefix = "") =>
  html`<td class=${`number ${isMarked ? "behind" : ""}`}>${prefix}${rows?.toLocaleString("en") ?? UNKNOWN}</td>`;

/** @param {number | undefined} rows */
const dropped = (rows, prefix = "") => cell(rows, Boolean(rows), prefix);

/** @param {Account} account */
const sourceRow = ({ name, reading }) => html`
  <tr key=${name}>
    <th scope="row" class="name">${name}</th>
    ${cell(reading?.rows)} ${dropped(reading?.late_rows, reading?.shared_late_rows ? "≤ " : "")} ${dropped(reading?.bad_records)}
  </tr>
`;

/** @param {Account} account @param {boolean} holds true if the pipeline waits for this sink */
const sinkRow = ({ name, delivery }, holds) => html`
  <tr key=${name} class=${holds ? "holds" : ""}>
    <th scope="row" class="name">${name}</th>
    ${cell(delivery?.delivered_rows)} ${dropped(delivery?.skipped_rows)} ${cell(delivery?.waiting_rows)}
    <td class="number">${oldest(delivery) ?? UNKNOWN}</td>
  </tr>
`;

export class Tables extends Component {
  state = { all: false };

  /** @param {{ live: any }} props */
  render({ live }) {
    const { all } = this.state;
    /** @type {Account[]} */
    const tables = live?.tables ?? [];
    if (tables.length === 0) return null;
    const step = live.steps[trouble(live)?.step];
    const holder = step?.kind === "sink" ? step.relations[0] : null;

    // A mirror has too many tables to show them all, so those that need attention come first.
    const weight = (/** @type {Account} */ { name, reading, delivery }) =>
      name === holder ? 2 : Number(Boolean(reading?.late_rows || reading?.bad_records || delivery?.skipped_rows));
    const sorted = [...tables].sort((a, b) => weight(b) - weight(a));
    const sources = sorted.filter(({ reading }) => reading);
    const sinks = sorted.filter(({ is_written }) => is_written);
    const end = all ? undefined : FIRST_SHOWN;
    return html`
      <section aria-label="Tables">
        <h2>Tables <span class="soft">rows since attempt ${live.attempt} began</span></h2>
        <div class="accounts">
          <${Table} heads=${SOURCE_HEADS}>${sources.slice(0, end).map(sourceRow)}<//>
          <${Table} heads=${SINK_HEADS}>${sinks.slice(0, end).map((sink) => sinkRow(sink, sink.name === holder))}<//>
        </div>
        ${
          Math.max(sources.length, sinks.length) > FIRST_SHOWN &&
          html`<button onClick=${() => this.setState({ all: !all })}>
            ${all ? `Show the first ${FIRST_SHOWN}` : `Show all ${amount(tables.length)}`}
          </button>`
        }
      </section>
    `;
  }
}
