// Samples of the rows that a pipeline has left out: late rows and bad records.

import { get, pipelinePath, repeat } from "./api.js";
import { Component, html } from "./dom.js";
import { amount, UNKNOWN } from "./format.js";
import { Table, Time } from "./parts.js";

const PAUSE_MS = 3000;
const FIRST_SHOWN = 5;

class SampleTable extends Component {
  state = { all: false };

  render({ title, samples, count }, { all }) {
    if (!count || samples.length === 0) return null;
    const row = ({ at, table, place, reason, content }) => html`
      <tr>
        <td><${Time} at=${at} /></td>
        <td class="text">${table} <span class="soft">${place}</span></td>
        <td class="text"><code>${content ?? UNKNOWN}</code></td>
        <td class="text">${reason}</td>
      </tr>
    `;
    return html`
      <section aria-label=${title}>
        <h2>${title} <span class="soft">samples of ${amount(count)}, the newest first</span></h2>
        <${Table} heads=${{ Read: "", From: "", Content: "", Reason: "" }}>
          ${(all ? samples : samples.slice(0, FIRST_SHOWN)).map(row)}
        <//>
        ${
          samples.length > FIRST_SHOWN &&
          html`<button onClick=${() => this.setState({ all: !all })}>
            ${all ? `Show the newest ${FIRST_SHOWN}` : `Show all ${samples.length}`}
          </button>`
        }
      </section>
    `;
  }
}

export class DroppedRows extends Component {
  state = { late: [], refused: [] };

  componentDidMount() {
    const ask = () => get(pipelinePath(this.props.name, "/samples")).catch(() => ({ late: [], refused: [] }));
    this.polling = repeat(async () => this.setState(await ask()), PAUSE_MS);
  }

  componentWillUnmount() {
    this.polling.end();
  }

  render({ live }, { late, refused }) {
    return html`
      <${SampleTable} title="Late rows" samples=${late} count=${live.late_rows} />
      <${SampleTable} title="Bad records" samples=${refused} count=${live.refused_rows} />
    `;
  }
}
