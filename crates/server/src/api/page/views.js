// The rows of a pipeline's materialized views, and a box for queries over them. The answer follows the pipeline.

import { get, pipelinePath, repeat, send } from "./api.js";
import { Component, html } from "./dom.js";
import { counted } from "./format.js";
import { Problem } from "./parts.js";
import { Grid } from "./rows.js";

const PAUSE_MS = 2000;
const ROWS_MAX = 1000;

const rowsOf = ({ name }) => `SELECT * FROM ${/^[a-z_][a-z0-9_]*$/.test(name) ? name : `"${name.replaceAll('"', '""')}"`} LIMIT 100`;

/** Keeps the text of a number that JavaScript would round or shorten, such as a large BIGINT. */
const exact = (_, value, context) =>
  typeof value === "number" && context && context.source !== String(value) ? JSON.rawJSON(context.source) : value;

export class Views extends Component {
  state = { views: [], typed: null, asked: null, answer: null, problem: null };

  componentDidMount() {
    this.polling = repeat(() => this.refresh(), PAUSE_MS);
  }

  componentWillUnmount() {
    this.polling.end();
  }

  async refresh() {
    const views = await get(pipelinePath(this.props.name, "/views")).catch(() => this.state.views);
    const sql = this.state.asked ?? (views[0] && rowsOf(views[0]));
    this.setState({ views });
    if (sql) await this.query(sql);
  }

  async query(sql) {
    this.newest = sql;
    const result = await send("POST", pipelinePath(this.props.name, "/query"), { sql }, undefined, exact).then(
      (answer) => ({ answer, problem: null }),
      (error) => ({ answer: null, problem: error.problem ?? { detail: error.message } }),
    );
    // the answer to an earlier query may come after that to a later one
    if (this.newest === sql) this.setState(result);
  }

  ask(sql) {
    this.setState({ typed: sql, asked: sql });
    this.query(sql);
  }

  render(_, { views, typed, asked, answer, problem }) {
    if (views.length === 0) return null;
    const text = typed ?? rowsOf(views[0]);
    const submit = (event) => {
      event.preventDefault();
      this.ask(text);
    };
    const choice = (view) =>
      html`<button aria-pressed=${rowsOf(view) === (asked ?? rowsOf(views[0]))} onClick=${() => this.ask(rowsOf(view))}>${view.name}</button>`;
    const more = answer?.rows.length > ROWS_MAX ? `, of which ${ROWS_MAX} are shown` : "";
    return html`
      <section aria-label="Views">
        <h2>Views <span class="actions">${views.map(choice)}</span></h2>
        <form class="fields" onSubmit=${submit}>
          <label class="long">
            Query
            <input class="query" value=${text} spellcheck=${false} onInput=${(event) => this.setState({ typed: event.target.value })} />
          </label>
          <button>Ask</button>
        </form>
        ${problem && html`<div class="why"><${Problem} problem=${problem} /></div>`}
        ${
          answer &&
          html`
            <${Grid} label="Answer" columns=${answer.columns} rows=${answer.rows.slice(0, ROWS_MAX)} />
            <p class="soft">${counted(answer.rows.length, "row")} at epoch ${answer.epoch}${more}</p>
          `
        }
      </section>
    `;
  }
}
