// The buttons that start, stop, drain, restart, repair and remove a pipeline, and take its savepoints.

import { Controls } from "./advice.js";
import { pipelinePath, problemOf, send } from "./api.js";
import { Component, createRef, html } from "./dom.js";
import { isActive, isRunning, Problem } from "./parts.js";
import { RepairForm } from "./repair.js";
import { focusOption, OptionFields, withOption } from "./start.js";

const ACTIONS = [
  { label: "Start", method: "POST", path: "/start", fits: (status) => !isActive(status) },
  {
    label: "Start with…",
    method: "POST",
    path: "/start",
    fits: (status) => !isActive(status),
    asks: true,
    isRare: true,
  },
  { label: "Stop", method: "POST", path: "/stop", fits: (status) => isActive(status) && status !== "stopping" },
  { label: "Restart", method: "POST", path: "/restart", fits: (_, pipeline) => isRunning(pipeline) },
  {
    label: "Repair…",
    method: "POST",
    path: "/repairs",
    fits: (status) => status !== "finished",
    asks: true,
    isRare: true,
  },
  { label: "Savepoint…", method: "PUT", path: "/savepoints", fits: () => true, asks: true, isRare: true },
  { label: "Drain…", method: "POST", path: "/stop", fits: (status) => status === "running", asks: true, isRare: true },
  { label: "Remove", method: "DELETE", path: "", fits: () => true, asks: true },
];

/** `handle` is a ref that gets this component, for `press`, `offer` and `repair`. */
export class Actions extends Component {
  dialog = createRef();
  state = { busy: false, problem: null, chosen: null, options: {} };

  componentDidMount() {
    if (this.props.handle) this.props.handle.current = this;
  }

  /** Does what the button with `label` does. */
  press = (label) => this.choose(ACTIONS.find((action) => action.label === label));

  /** Shows the options of a start, with `flag` set to `value`. */
  offer = (flag, value) => {
    this.press("Start with…");
    this.setState({ options: withOption(this.state.options, flag, value) }, () => focusOption(flag));
  };

  /** Shows the form of a repair, with `flag` set to `value`. */
  repair = (flag, value) => {
    this.press("Repair…");
    this.setState({ options: withOption({}, flag, value) }, () => focusOption(flag));
  };

  show = () => this.dialog.current?.open || this.dialog.current?.showModal();

  choose(action) {
    if (!action.asks) return this.act(action);
    this.setState({ problem: null, chosen: action }, this.show);
  }

  async act(action, body = {}) {
    this.setState({ busy: true });
    try {
      await send(action.method, pipelinePath(this.props.pipeline.name, action.path), body);
      this.dialog.current?.close();
      // the button may be gone with the next status
      if (action.path !== "/savepoints" && !this.props.inList) document.querySelector("h1")?.focus();
      this.props.done(action.label);
    } catch (error) {
      this.setState({ problem: problemOf(error) }, this.show);
    }
    this.setState({ busy: false });
  }

  /** The content of the dialog: a refusal, or the question that the chosen action has. */
  question({ name, status, error }, { busy, problem, chosen, options }) {
    const close = () => this.dialog.current.close();
    if (problem)
      return html`<${Problem} problem=${problem} /><p class="choice"><button onClick=${close}>Close</button></p>`;
    if (chosen?.path === "/start") {
      const start = (event) => {
        event.preventDefault();
        this.act(chosen, options);
      };
      return html`
        <form onSubmit=${start}>
          <h2>Start ${name} with options</h2>
          ${error && html`<${Problem} problem=${error} />`}
          <${OptionFields} options=${options} change=${(options) => this.setState({ options })} />
          <p class="choice">
            <button type="button" onClick=${close}>Cancel</button>
            <button class="main" disabled=${busy}>Start</button>
          </p>
        </form>
      `;
    }
    if (chosen?.path === "/repairs") {
      return html`<${RepairForm}
        name=${name}
        isActive=${isActive(status)}
        options=${options}
        busy=${busy}
        change=${(options) => this.setState({ options })}
        confirm=${() => this.act(chosen, options)}
        cancel=${close}
      />`;
    }
    if (chosen?.path === "/savepoints") {
      const save = (event) => {
        event.preventDefault();
        this.act({ ...chosen, path: `/savepoints/${encodeURIComponent(new FormData(event.target).get("savepoint"))}` });
      };
      return html`
        <form onSubmit=${save}>
          <h2>Keep the newest checkpoint of ${name}</h2>
          <label>Name of the savepoint<br /><input name="savepoint" required /></label>
          <p class="choice">
            <button type="button" onClick=${close}>Cancel</button>
            <button class="main" disabled=${busy}>Keep it</button>
          </p>
        </form>
      `;
    }
    if (chosen?.path === "/stop") {
      return html`
        <h2>Drain ${name}?</h2>
        <p>Its input counts as ended: all windows close, and their results are written. The pipeline is then finished, and cannot be resumed.</p>
        <p class="choice">
          <button onClick=${close}>Cancel</button>
          <button class="main loses" disabled=${busy} onClick=${() => this.act(chosen, { drain: true })}>Drain</button>
        </p>
      `;
    }
    return html`
      <h2>Remove ${name}?</h2>
      <p>It stops, and the server no longer shows its definition and its attempts.</p>
      <p>Its checkpoints are kept. If you submit it again under this name, it resumes from them.</p>
      <p class="choice">
        <button onClick=${close}>Keep it</button>
        <button class="main loses" disabled=${busy} onClick=${() => this.act(chosen)}>Remove</button>
      </p>
    `;
  }

  render({ pipeline, silent, inList }, { busy, problem, chosen }) {
    const { name, status } = pipeline;
    return html`
      <span class="actions">
        ${ACTIONS.filter((action) => action.fits(status, pipeline) && !(inList && action.isRare)).map(
          (action) => html`
            <button
              key=${action.label}
              disabled=${silent}
              aria-disabled=${busy}
              aria-label=${`${action.label} ${name}`}
              onClick=${() => busy || this.choose(action)}
            >
              ${action.label}
            </button>
          `,
        )}
        <dialog ref=${this.dialog} aria-label=${problem ? "Refused" : `${chosen?.label} ${name}`} onClose=${() => this.setState({ chosen: null, problem: null, options: {} })}>
          <${Controls.Provider} value=${isActive(status) ? {} : { option: this.offer, repair: this.repair }}>
            ${(problem || chosen) && this.question(pipeline, this.state)}
          <//>
        </dialog>
      </span>
    `;
  }
}
