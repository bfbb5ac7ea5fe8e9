// The newest rows that each sink of a pipeline has got.

import { exact, get, pipelinePath, repeat } from "./api.js";
import { Component, html } from "./dom.js";
import { Grid, signsOf } from "./rows.js";

const PAUSE_MS = 1000;

const Sink = ({ sink: { table, columns, rows, diff, at } }) => html`
  <div>
    <h3>${table} ${rows.length === 0 && html`<span class="soft">no rows since the process started</span>`}</h3>
    <${Grid} label=${`Newest rows of ${table}`} columns=${columns} rows=${rows} signs=${signsOf(diff)} times=${at} />
  </div>
`;

export class Sinks extends Component {
  state = { sinks: [], paused: false };

  componentDidMount() {
    this.polling = repeat(() => this.refresh(), PAUSE_MS);
  }

  componentWillUnmount() {
    this.polling.end();
  }

  async refresh() {
    if (this.state.paused) return;
    const sinks = await get(pipelinePath(this.props.name, "/sinks"), exact).catch(() => this.state.sinks);
    if (!this.state.paused) this.setState({ sinks });
  }

  render(_, { sinks, paused }) {
    if (sinks.length === 0) return null;
    return html`
      <section aria-label="Sinks">
        <h2>
          Sinks <span class="soft">the rows that they have received, the newest first</span>
          <span class="actions"><button aria-pressed=${paused} onClick=${() => this.setState({ paused: !paused })}>Pause</button></span>
        </h2>
        <div class="sinks">${sinks.map((sink, at) => html`<${Sink} key=${at} sink=${sink} />`)}</div>
      </section>
    `;
  }
}
