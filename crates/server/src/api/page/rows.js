// A table of rows, as previews, diffs, queries and sinks have them.

import { html } from "./dom.js";
import { Time } from "./parts.js";

const alignment = ({ type }) => (/^(\w*INT\b|DOUBLE|FLOAT|REAL|DECIMAL)/.test(type) ? "number" : "");

/** A value of a row: a text, anything that JSON has, or null. */
export function Value({ value }) {
  if (value === null) return html`<span class="soft">NULL</span>`;
  const text = typeof value === "object" ? JSON.stringify(value) : String(value);
  return html`<span class="value">${text}</span>`;
}

const plain = (value) => html`<${Value} value=${value} />`;

/** The signs of changes with the weights `diff`; null if none is a retraction. */
export const signsOf = (diff) =>
  diff.some((weight) => weight < 0) ? diff.map((weight) => (weight < 0 ? "−" : "+")) : null;

/** `signs` has the kind of change of each row, if they are changes, and `times` their times. `cell` shows a value. */
export function Grid({ label, columns, rows, signs, times, cell = plain }) {
  const head = (column) =>
    html`<th scope="col" class=${alignment(column)}>${column.name} <small>${column.type}</small></th>`;
  const row = (values, at) => html`
    <tr class=${signs?.[at] === "−" ? "retracted" : ""}>
      ${times && html`<td class="soft"><${Time} at=${times[at]} /></td>`}
      ${signs && html`<td class="sign">${signs[at]}</td>`}
      ${values.map((value, column) => html`<td class=${alignment(columns[column])}>${cell(value)}</td>`)}
    </tr>
  `;
  return html`
    <div class="wide rows" tabindex="0" role="group" aria-label=${label}>
      <table>
        <thead><tr>${times && html`<th scope="col">At</th>`}${signs && html`<th scope="col">Change</th>`}${columns.map(head)}</tr></thead>
        <tbody>${rows.map(row)}</tbody>
      </table>
    </div>
  `;
}
