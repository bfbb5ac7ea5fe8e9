// The page "Pipelines": all of them, with what one looks at first.

import { Actions } from "./actions.js";
import { get, pipelinePath, repeat } from "./api.js";
import { Component, html } from "./dom.js";
import { amount, duration, secondsBetween, UNKNOWN } from "./format.js";
import { isActive, isRunning, Problem, Status, Table, Waiting } from "./parts.js";
import { address } from "./route.js";
import { Samples } from "./samples.js";
import { passes, Search } from "./search.js";
import { oldest } from "./tables.js";
import { Health, trouble } from "./why.js";

const PAUSE_MS = 2000;

const HEADS = {
  Name: "",
  Status: "",
  Health: "",
  "Read/s": "number",
  "Delivered/s": "number",
  Unread: "number",
  Waiting: "number",
  "Event time behind": "number wraps",
  Late: "number",
  Bad: "number",
  Skipped: "number",
  Node: "",
  "Last error": "",
  Actions: "unnamed",
};

const leftOut = (name, rows) =>
  html`<td class=${`number ${rows > 0 ? "behind" : ""}`} data-name=${name}>${amount(rows)}</td>`;

/** Names the outdated views and sinks of a pipeline. Its page says what to do. */
const outdatedNote = ({ outdated_outputs: outputs }) =>
  outputs &&
  html`<div class="outdated" title=${outputs.map(({ text }) => text).join("\n")}>outdated: ${outputs.map(({ name }) => name).join(", ")}</div>`;

export class PipelineList extends Component {
  state = { pipelines: null, refused: null };
  samples = new Map();

  componentDidMount() {
    this.polling = repeat(() => this.look(), PAUSE_MS);
  }

  componentWillUnmount() {
    this.polling.end();
  }

  async look() {
    let pipelines;
    try {
      pipelines = await get("pipelines");
    } catch (error) {
      if (error.problem) this.setState({ pipelines: null, refused: error.problem });
      return;
    }
    this.setState({ pipelines, refused: null });
    this.samples = new Map(pipelines.map(({ name }) => [name, this.samples.get(name) ?? new Samples()]));
    const measure = async ({ name, status }) =>
      this.samples.get(name)?.add(isActive(status) ? await get(pipelinePath(name, "/live")).catch(() => null) : null);
    await Promise.all(pipelines.map(measure));
    this.forceUpdate();
  }

  row(pipeline, silent) {
    const { name, status, since_ms } = pipeline;
    const error = silent ? null : pipeline.error;
    const samples = this.samples.get(name);
    const live = silent ? null : samples?.live;
    const cause = isRunning(pipeline) ? trouble(live) : null;
    const behind = live && secondsBetween(live.watermark, live.at);
    const sinkHolds = live?.steps[cause?.step]?.kind === "sink";
    return html`
      <tr key=${name}>
        <th scope="row"><a href=${address(["pipelines", name])}>${name}</a></th>
        <td><${Status} status=${status} silent=${silent} /> <span class="soft">${silent ? "" : duration(since_ms / 1000)}</span></td>
        <td data-name="Health">${isActive(status) ? html`<${Health} live=${live} />` : UNKNOWN}${outdatedNote(pipeline)}</td>
        <td class="number" data-name="Read/s">${live ? amount(samples.rate) : UNKNOWN}</td>
        <td class="number" data-name="Delivered/s">${live ? amount(samples.deliveryRate) : UNKNOWN}</td>
        <td class="number" data-name="Unread">${live ? samples.lagText : UNKNOWN}</td>
        <td class=${`number ${sinkHolds && cause.detail !== "skipped_rows" ? "behind" : ""}`} data-name="Waiting">
          ${amount(live?.delivery?.waiting_rows)} <small>${oldest(live?.delivery)}</small>
        </td>
        <td class=${`number ${cause && !sinkHolds ? "behind" : ""}`} data-name="Behind" title=${cause?.text}>${duration(behind)}</td>
        ${leftOut("Late", live?.late_rows)} ${leftOut("Bad", live?.refused_rows)}
        ${leftOut("Skipped", live?.delivery?.skipped_rows)}
        <td data-name="Node">${pipeline.nodes.join(", ") || UNKNOWN}</td>
        <td class="error" title=${error?.detail}>${error?.detail}</td>
        <td class="last"><${Actions} inList pipeline=${pipeline} silent=${silent} done=${() => this.polling.now()} /></td>
      </tr>
    `;
  }

  render({ silent }, { pipelines, refused }) {
    const shown = pipelines?.filter((pipeline) => passes(pipeline, this.samples.get(pipeline.name)?.live?.health));
    return html`
      <div class="title">
        <h1 tabindex="-1">Pipelines</h1>
        ${pipelines?.length > 0 && html`<${Search} shown=${shown.length} all=${pipelines.length} changed=${() => this.forceUpdate()} />`}
      </div>
      ${refused && html`<${Problem} problem=${refused} />`}
      ${!pipelines && !refused && html`<${Waiting} silent=${silent} />`}
      ${pipelines?.length === 0 && html`<p>There are none yet. <a href="#/new">Write one</a></p>`}
      ${pipelines?.length > 0 && shown.length === 0 && html`<p>No pipeline matches. <a href="#/">Show all</a></p>`}
      ${shown?.length > 0 && html`<${Table} kind="list pipelines" heads=${HEADS}>${shown.map((pipeline) => this.row(pipeline, silent))}<//>`}
    `;
  }
}
