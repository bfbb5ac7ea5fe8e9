// @ts-check
// The form of a repair. It first shows what the repair would do, and makes it on a second click.

import { pipelinePath, problemOf, send } from "./api.js";
import { Component, html } from "./dom.js";
import { Problem, Prose } from "./parts.js";
import { OptionFields } from "./start.js";

const FLAGS = ["--skip-record", "--reset-watermark", "--refill"];

/** @typedef {Record<string, string | boolean>} Options */
/** @typedef {{ name: string, isActive: boolean, options: Options, busy: boolean, change: Function, confirm: Function, cancel: Function }} Props */
/** @typedef {{ asked?: Options | null, effects?: string[] | null, problem?: object | null }} State */

/** `options` are those of the fields, and `change` gets them whenever one changes. `confirm` asks for the repair. */
export class RepairForm extends Component {
  /** `effects` and `problem` are the answer for the options `asked`. */
  state = { asked: null, effects: null, problem: null };

  async preview() {
    const { name, options } = this.props;
    try {
      const { effects } = await send("POST", pipelinePath(name, "/repairs"), { ...options, dry_run: true });
      this.setState({ asked: options, effects, problem: null });
    } catch (error) {
      this.setState({ asked: options, effects: null, problem: problemOf(error) });
    }
  }

  /** @param {Props} props @param {State} state */
  render({ name, isActive, options, busy, change, confirm, cancel }, state = {}) {
    const { effects, problem } = state.asked === options ? state : {};
    const submit = (/** @type {Event} */ event) => {
      event.preventDefault();
      if (effects) confirm();
      else this.preview();
    };
    return html`
      <form onSubmit=${submit}>
        <h2>Repair ${name}</h2>
        <p class="soft">The pipeline is ${isActive ? "restarted" : "started"} for it. Its definition stays as it is.</p>
        <${OptionFields} flags=${FLAGS} options=${options} change=${change} />
        <div aria-live="polite">
          ${problem && html`<${Problem} problem=${problem} />`}
          ${effects && html`<ul aria-label="Effects">${effects.map((text) => html`<li><${Prose} text=${text} /></li>`)}</ul>`}
        </div>
        <p class="choice">
          <button type="button" onClick=${cancel}>Cancel</button>
          <button class=${effects ? "main loses" : "main"} disabled=${busy || Object.keys(options).length === 0}>
            ${effects ? "Repair" : "Show effects"}
          </button>
        </p>
      </form>
    `;
  }
}
