// The results of a preview: the first rows that a definition would write.

import { html } from "./dom.js";
import { counted } from "./format.js";
import { Problem } from "./parts.js";
import { Grid, signsOf } from "./rows.js";

const ENDS = {
  input: "The input has ended.",
  rows: "It stopped when it had enough rows to show.",
  time: "When the time was over, open windows were closed early.",
  failure: "Then it failed.",
};

function Rows({ table: { name, columns, rows, diff, truncated } }) {
  return html`
    <h3>${name} <span class="soft">${truncated && "the first "}${counted(rows.length, "row")}</span></h3>
    <${Grid} label=${`Rows of ${name}`} columns=${columns} rows=${rows} signs=${signsOf(diff)} />
  `;
}

/** `stale` is true if the definition has changed since the preview began. */
export function Preview({ result: { ended, rows_read, late_rows, refused_rows, tables, problem }, stale }) {
  const counts = [
    `Read ${counted(rows_read, "row")}`,
    late_rows > 0 && `${late_rows} of them late`,
    refused_rows > 0 && `refused ${counted(refused_rows, "record")}`,
    "wrote nothing",
  ];
  return html`
    <section id="result" aria-label="Preview">
      <h2>Preview ${stale && html`<span class="soft">of the definition before your last change</span>`}</h2>
      <p class="soft">${counts.filter(Boolean).join(", ")}. ${ENDS[ended]}</p>
      ${problem && html`<div class="why"><${Problem} problem=${problem} /></div>`}
      ${tables.map((table) => html`<${Rows} table=${table} />`)}
    </section>
  `;
}
