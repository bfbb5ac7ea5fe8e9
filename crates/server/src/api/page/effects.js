// What a new version would do: to the pipeline's state, and to the rows of its tables.

import { Advice } from "./advice.js";
import { html } from "./dom.js";
import { counted } from "./format.js";
import { Problem, Table } from "./parts.js";
import { Grid, Value } from "./rows.js";

const Stale = ({ stale }) => stale && html`<span class="soft">of the definition before your last change</span>`;

/** Warns of the views and sinks whose rows are not those of their queries. */
export const Outdated = ({ outputs = [] }) =>
  outputs.length > 0 &&
  html`<section class="why" aria-label="Outdated results">
    <p>Outdated results</p>
    ${outputs.map(({ text }) => html`<p>${text}</p>`)}
    ${[...new Set(outputs.map(({ help }) => help))].map((help) => html`<p class="soft"><${Advice} text=${help} /></p>`)}
  </section>`;

const verdictRow = (verdict, subject, notes) =>
  html`<tr><td>${verdict}</td><td class="text">${subject}</td><td class="text"><${Advice} text=${notes.join("; ")} /></td></tr>`;

/** The answer of `/dry-run`. */
export function DryRun({ result, stale }) {
  const { checkpoint, effects, outdated_outputs, new: added, dropped, refusal, repairs = [], unchecked = [], handover, restart_reason } = result;
  // only with "Reprocess" is a step both dropped and new
  const lost = dropped.some((state) => added.includes(state)) ? ["all state"] : dropped;
  const rows = [
    ...effects.map(({ effect, kind, name, notes }) => verdictRow(effect, `${kind} "${name}"`, notes)),
    ...lost.map((state) => verdictRow("dropped", state, [])),
  ];
  return html`
    <section id="result" aria-label="Dry run">
      <h2>Dry run <${Stale} stale=${stale} /></h2>
      <p class="soft">${checkpoint === null ? "There is no checkpoint: it begins without state." : `Compared with checkpoint ${checkpoint}.`}</p>
      ${refusal && html`<div class="why"><${Problem} problem=${refusal} /></div>`}
      ${rows.length > 0 && html`<${Table} kind="verdicts" heads=${{ Effect: "", "View or table": "", Details: "" }}>${rows}<//>`}
      ${!refusal && repairs.map((repair) => html`<p>Note: ${repair}.</p>`)}
      ${!refusal && unchecked.map((question) => html`<p class="soft">Not checked: ${question}.</p>`)}
      ${!refusal && handover && html`<p>The pipeline would keep running until this version takes over.</p>`}
      ${!refusal && restart_reason && html`<p>The output would pause for a restart: ${restart_reason}.</p>`}
      <${Outdated} outputs=${refusal ? [] : outdated_outputs} />
    </section>
  `;
}

const cell = ({ old, now }) =>
  old === undefined || old === now
    ? html`<${Value} value=${now} />`
    : html`<del><${Value} value=${old} /></del> → <${Value} value=${now} />`;

function TableDiff({ table }) {
  const { name, in_old, in_new, columns, changes, untested, appear, vanish, change, examples } = table;
  const same = table.covers_all_input ? "the same over all input" : "the same in these epochs";
  const rows = (count, one, many) => count > 0 && `${counted(count, "row")} ${count === 1 ? one : many}`;
  const facts = [
    !in_old && "new",
    !in_new && "removed",
    untested && "its query changes, but there were no rows to compare",
    ...changes,
    rows(appear, "appears", "appear"),
    rows(vanish, "vanishes", "vanish"),
    rows(change, "changes", "change"),
  ].filter(Boolean);
  const values = (example) => (example.new ?? example.old).map((now, at) => ({ old: example.old?.[at], now }));
  const signs = examples.map((example) => (example.old && example.new ? "~" : example.new ? "+" : "−"));
  return html`
    <h3>${name} <span class="soft">${facts.join(", ") || same}</span></h3>
    ${
      examples.length > 0 &&
      html`<${Grid} label=${`Examples of ${name}`} columns=${columns.map((name) => ({ name }))} rows=${examples.map(values)} signs=${signs} cell=${cell} />`
    }
  `;
}

/** The answer of `/diff`. */
export const Diff = ({ result: { first, last, records, notes, tables }, stale }) => html`
  <section id="result" aria-label="Diff">
    <h2>Diff <${Stale} stale=${stale} /></h2>
    <p class="soft">Both versions ran over epochs ${first} to ${last}, with ${counted(records, "record")}, and wrote nothing.</p>
    ${notes.map((note) => html`<p class="soft">Note: <${Advice} text=${note} />.</p>`)}
    ${tables.map((table) => html`<${TableDiff} table=${table} />`)}
  </section>
`;
