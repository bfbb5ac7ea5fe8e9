// The page of one pipeline: what holds it up, then what it does, then what it did.

import { Actions } from "./actions.js";
import { Controls } from "./advice.js";
import { get, pipelinePath, repeat } from "./api.js";
import { Attempts, Checkpoints } from "./past.js";
import { Dataflow } from "./dataflow.js";
import { Component, createRef, html } from "./dom.js";
import { DroppedRows } from "./dropped.js";
import { Outdated } from "./effects.js";
import { Files, hasFiles } from "./files.js";
import { amount, counted, duration, secondsBetween, UNKNOWN } from "./format.js";
import { History } from "./history.js";
import { Output } from "./output.js";
import { isActive, isRunning, NOTES, Problem, Status, Table, Time, Waiting } from "./parts.js";
import { address } from "./route.js";
import { Samples } from "./samples.js";
import { Sinks } from "./sinks.js";
import { Splits } from "./splits.js";
import { Coloured, kindOf } from "./sql.js";
import { oldest, Tables } from "./tables.js";
import { Views } from "./views.js";
import { explains, Why } from "./why.js";

const LIVE_PAUSE_MS = 1000;
const DETAILS_PAUSE_MS = 3000;

function Figures({ samples, live }) {
  const figure = (name, value, more) => html`
    <div title=${NOTES[name]}>
      <dt>${name}</dt>
      <dd>${value} ${more}</dd>
    </div>
  `;
  const behind = live && secondsBetween(live.watermark, live.at);
  const catchUp = live && samples.catchUp;
  const age = oldest(live?.delivery);
  const open = live?.epochs_in_flight;
  return html`
    <dl class="figures">
      ${figure("Read/s", live ? amount(samples.rate) : UNKNOWN)}
      ${figure("Delivered/s", live ? amount(samples.deliveryRate) : UNKNOWN)}
      ${figure("Unread", live ? samples.lagText : UNKNOWN, catchUp && html`<small>${duration(catchUp)} to catch up</small>`)}
      ${figure("Waiting", amount(live?.delivery?.waiting_rows), age && html`<small>oldest ${age}</small>`)}
      ${figure("Event time behind", duration(behind))}
      ${figure("Epoch", live?.epoch ?? UNKNOWN, open > 0 && html`<small>${open} in flight</small>`)}
      ${figure("Late", amount(live?.late_rows))}
      ${figure("Bad", amount(live?.refused_rows))}
      ${figure("Skipped", amount(live?.delivery?.skipped_rows))}
    </dl>
  `;
}

function Definition({ details }) {
  const { name, definition, version, versions, store } = details;
  const { file } = versions.find((known) => known.version === version) ?? {};
  return html`
    <section>
      <h2>Definition <a href=${address(["new", name])}>Change it</a></h2>
      <pre tabindex="0"><${Coloured} text=${definition} kind=${kindOf(file)} /></pre>
      <${Table} heads=${{ Version: "", Submitted: "", File: "", "Runs in": "" }}>
        ${versions.map(
          (known) => html`
            <tr key=${known.version} class=${known.version === version ? "current" : ""}>
              <td>${known.version}${known.version === version && " (this one)"}</td>
              <td><${Time} at=${known.submitted} /></td>
              <td><a href=${`api/v1/${pipelinePath(name, `/definition?version=${known.version}`)}`}>${known.file}</a></td>
              <td>${known.directory || UNKNOWN}</td>
            </tr>
          `,
        )}
      <//>
      <p class="soft">Checkpoints are in ${store}</p>
    </section>
  `;
}

export class PipelinePage extends Component {
  state = { details: null, refused: null, output: null };
  samples = new Samples();
  actions = createRef();

  /** What an advice can do here. A pipeline that runs gets other options or workers with a submission, so those lead to the editor. */
  controls = {
    action: (label) => this.actions.current.press(label),
    repair: (flag, value) => this.actions.current.repair(flag, value),
    option: (flag, value) => {
      if (isActive(this.state.details.status)) location.hash = address(["new", this.props.name], { field: flag });
      else this.actions.current.offer(flag, value);
    },
    reveal: (id) => {
      if (id === "workers") location.hash = address(["new", this.props.name], { field: id });
      else document.getElementById(id)?.focus();
    },
  };

  componentDidMount() {
    this.polling = [repeat(() => this.describe(), DETAILS_PAUSE_MS), repeat(() => this.measure(), LIVE_PAUSE_MS)];
  }

  componentWillUnmount() {
    this.polling.forEach((polling) => polling.end());
  }

  async describe() {
    try {
      this.setState({ details: await get(pipelinePath(this.props.name)), refused: null });
    } catch (error) {
      if (error.problem) this.setState({ refused: error.problem });
    }
  }

  async measure() {
    this.samples.add(await get(pipelinePath(this.props.name, "/live")).catch(() => null));
    this.forceUpdate();
  }

  changed(action) {
    if (action === "Remove") location.hash = "#/";
    else this.polling.forEach((polling) => polling.now());
  }

  render(props, state) {
    return html`<${Controls.Provider} value=${this.controls}>${this.content(props, state)}<//>`;
  }

  content({ name, silent }, { details, refused, output }) {
    if (!details || refused) {
      return html`
        <h1 tabindex="-1">${name}</h1>
        ${refused ? html`<${Problem} problem=${refused} />` : html`<${Waiting} silent=${silent} />`}
      `;
    }
    const { status, since_ms, version, workers, processes, nodes, rollback, error, attempts, checkpoint, savepoints } =
      details;
    const { follower, restart_reason } = details;
    const live = silent || !isActive(status) ? null : this.samples.live;
    const isExplained = error && explains(live) && live.why[0].text.endsWith(error.detail);
    const numbers = [
      !silent && isRunning(details) && `on ${nodes.join(", ")}`,
      !silent && `for ${duration(since_ms / 1000)}`,
      `version ${version}`,
      counted(workers, "worker") + (processes > 1 ? ` in each of ${processes} processes` : ""),
      details.autoscale && `scales from ${details.autoscale.min} to ${details.autoscale.max}`,
      !silent && follower?.standby && follower.phase === "ready" && `standby on ${follower.nodes.join(", ")}`,
    ];
    return html`
      <div class="title">
        <h1 tabindex="-1">${name}</h1>
        <${Status} status=${status} silent=${silent} />
        <span class="soft">${numbers.filter(Boolean).join(", ")}</span>
        <${Actions} handle=${this.actions} pipeline=${details} silent=${silent} done=${(action) => this.changed(action)} />
      </div>
      ${
        rollback &&
        html`<section class="why" aria-label="Rollback">
        <${Problem} problem=${{ ...rollback.error, detail: `Version ${rollback.failed.version} was rolled back: ${rollback.error.detail}` }} />
      </section>`
      }
      ${!silent && error && !isExplained && html`<section class="why" aria-label="Last error"><${Problem} problem=${error} /></section>`}
      ${explains(live) && html`<${Why} live=${live} />`}
      ${restart_reason && html`<p class="soft">Restarted without a handover: ${restart_reason}.</p>`}
      <${Outdated} outputs=${details.outdated_outputs} />
      ${isActive(status) && [Figures, Dataflow, Tables].map((view) => html`<${view} samples=${this.samples} live=${live} />`)}
      <${History} name=${name} isCurrent=${isRunning(details) && !silent} />
      ${isRunning(details) && !silent && [Views, Sinks].map((view) => html`<${view} key=${view.name} name=${name} />`)}
      <div class="columns">
        ${isActive(status) && html`<${Splits} live=${live} />`}
        <${Checkpoints} live=${live} silent=${silent} last=${checkpoint} savepoints=${savepoints} />
      </div>
      ${live?.late_rows + live?.refused_rows > 0 && html`<${DroppedRows} name=${name} live=${live} />`}
      <${Attempts}
        attempts=${attempts}
        active=${isActive(status) && !silent}
        shown=${output}
        show=${(attempt) => this.setState({ output: attempt })}
      />
      <${Output} key=${output} name=${name} attempt=${output} newest=${() => this.setState({ output: null })} />
      <${Definition} details=${details} />
      ${details.versions.some(hasFiles) && html`<${Files} details=${details} />`}
    `;
  }
}
