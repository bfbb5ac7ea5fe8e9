// The results of a preview: the first rows that a definition would write.

import { html } from "./dom.js";
import { counted } from "./format.js";
import { Problem } from "./parts.js";

const ENDS = {
  input: "The input has ended.",
  rows: "It stopped when it had enough rows to show.",
  time: "When the time was over, open windows were closed early.",
  failure: "Then it failed.",
};

const alignment = ({ type }) => (/^(\w*INT\b|DOUBLE|FLOAT|REAL|DECIMAL)/.test(type) ? "number" : "");

function Rows({ table: { name, columns, rows, diff, truncated } }) {
  const retracts = diff.some((weight) => weight < 0);
  const head = (column) =>
    html`<th scope="col" class=${alignment(column)}>${column.name} <small>${column.type}</small></th>`;
  const cell = (value, at) =>
    html`<td class=${alignment(columns[at])}>${value ?? html`<span class="soft">NULL</span>`}</td>`;
  const row = (values, at) => html`
    <tr class=${diff[at] < 0 ? "soft" : ""}>
      ${retracts && html`<td>${diff[at] < 0 ? "−" : "+"}</td>`}${values.map(cell)}
    </tr>
  `;
  return html`
    <h3>${name} <span class="soft">${truncated && "the first "}${counted(rows.length, "row")}</span></h3>
    <div class="wide rows" tabindex="0" role="group" aria-label=${`Rows of ${name}`}>
      <table>
        <thead><tr>${retracts && html`<th scope="col">Change</th>`}${columns.map(head)}</tr></thead>
        <tbody>${rows.map(row)}</tbody>
      </table>
    </div>
  `;
}

/** `stale` is true if the definition has changed since the preview began. */
export function Preview({ preview: { ended, rows_read, late_rows, refused_rows, tables, problem }, stale }) {
  const counts = [
    `Read ${counted(rows_read, "row")}`,
    late_rows > 0 && `${late_rows} of them late`,
    refused_rows > 0 && `refused ${counted(refused_rows, "record")}`,
    "wrote nothing",
  ];
  return html`
    <section id="preview" aria-label="Preview">
      <h2>Preview ${stale && html`<span class="soft">of the definition before your last change</span>`}</h2>
      <p class="soft">${counts.filter(Boolean).join(", ")}. ${ENDS[ended]}</p>
      ${problem && html`<div class="why"><${Problem} problem=${problem} /></div>`}
      ${tables.map((table) => html`<${Rows} table=${table} />`)}
    </section>
  `;
}
