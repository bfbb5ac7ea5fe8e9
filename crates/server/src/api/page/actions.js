// The buttons that start, stop, restart and remove a pipeline.

import { pipelinePath, send } from "./api.js";
import { Component, createRef, html } from "./dom.js";
import { isActive, Problem } from "./parts.js";

const ACTIONS = [
  { label: "Start", method: "POST", path: "/start", fits: (status) => !isActive(status) },
  { label: "Stop", method: "POST", path: "/stop", fits: (status) => isActive(status) && status !== "stopping" },
  { label: "Restart", method: "POST", path: "/restart", fits: (status) => status === "running" },
  { label: "Remove", method: "DELETE", path: "", fits: () => true, loses: true },
];

export class Actions extends Component {
  dialog = createRef();
  state = { busy: false, problem: null };

  choose(action) {
    if (!action.loses) return this.act(action);
    this.setState({ problem: null }, () => this.dialog.current.showModal());
  }

  async act(action) {
    this.setState({ busy: true });
    try {
      await send(action.method, pipelinePath(this.props.pipeline.name, action.path));
      this.dialog.current?.close();
      this.props.done(action.label);
    } catch (error) {
      const problem = error.problem ?? { detail: error.message };
      this.setState({ problem }, () => this.dialog.current?.open || this.dialog.current?.showModal());
    }
    this.setState({ busy: false });
  }

  render({ pipeline: { name, status }, silent }, { busy, problem }) {
    const remove = ACTIONS.find((action) => action.loses);
    const close = () => this.dialog.current.close();
    return html`
      <span class="actions">
        ${ACTIONS.filter((action) => action.fits(status)).map(
          (action) => html`
            <button
              key=${action.label}
              disabled=${busy || silent}
              aria-label=${`${action.label} ${name}`}
              onClick=${() => this.choose(action)}
            >
              ${action.label}
            </button>
          `,
        )}
        <dialog ref=${this.dialog} aria-label=${problem ? "Refused" : `Remove ${name}`}>
          ${
            problem
              ? html`<${Problem} problem=${problem} /><p class="choice"><button onClick=${close}>Close</button></p>`
              : html`
                <h2>Remove ${name}?</h2>
                <p>It stops, and the server no longer shows its definition and its attempts.</p>
                <p>Its checkpoints stay: submitted again under this name it goes on from them.</p>
                <p class="choice">
                  <button onClick=${close}>Keep it</button>
                  <button class="main loses" disabled=${busy} onClick=${() => this.act(remove)}>Remove</button>
                </p>
              `
          }
        </dialog>
      </span>
    `;
  }
}
