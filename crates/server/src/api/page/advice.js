// The server words its advice for the command line. Here the flags and commands in it become the page's own controls.

import { createContext, html } from "./dom.js";
import { address } from "./route.js";
import { OPTIONS } from "./start.js";

/**
 * What the part of the page around an advice can do. A control whose function is missing is only named.
 *
 * - `option(flag, value)` sets an option of a start, and shows its field. It starts nothing.
 * - `repair(flag, value)` shows the form of a repair, with that field filled in.
 * - `action(label)` does what the pipeline's button with that label does.
 * - `reveal(id)` moves the focus to a section or a field.
 */
export const Controls = createContext({});

const control = (label, use, ...given) =>
  use
    ? html`<button type="button" class="control" onClick=${() => use(...given)}>${label}</button>`
    : html`<strong>${label}</strong>`;

const link = (label, ...path) => html`<a href=${address(path)}>${label}</a>`;

/** `values` is the rest of the command line, which may repeat the flag and quote its values. */
function repairControl({ repair }, flag, values) {
  const value = values.replaceAll(` ${flag} `, ",").replaceAll("'", "");
  return control(`${OPTIONS[flag].label} ${value}…`, repair, flag, value);
}

/**
 * Commands without the program's name, each with its counterpart. `NAME` is a placeholder of the server, and no pipeline here.
 * Errors in the cluster's log may have the names that commands had when they were stored.
 */
const COMMANDS = [
  [/^start \S+$/, ({ action }) => control("Start", action, "Start")],
  [/^repair \S+ (--skip-record|--reset-watermark|--refill) (.+)$/, repairControl],
  [/^stop \S+ --drain$/, ({ action }) => control("Drain…", action, "Drain…")],
  [/^stop( (?!NAME$)\S+)?$/, () => control("Stop")],
  [/^logs \S+$/, ({ reveal }) => control("Output", reveal, "output")],
  [/^(?:show plan|explain) FILE$/, ({ reveal }) => control("Dataflow", reveal, "dataflow")],
  [/^(submit FILE|run) --workers( N)?$/, ({ reveal }) => control("Workers", reveal, "workers")],
  [/^(?:status|describe) (\S+)$/, (_, name) => link(`the page of ${name}`, "pipelines", name)],
  [/^submit FILE$/, () => link("write one", "new")],
  [/^(?:status|ls)$/, () => link("Pipelines")],
  [/^(?:server )?node ls$/, () => link("Nodes", "nodes")],
  [/^(?:show )?functions$/, () => html`<kbd>Ctrl+Space</kbd> in the text`],
];

function code(text, controls) {
  // the API's name of an option
  const option = `--${text.replaceAll("_", "-")}`;
  if (Object.hasOwn(OPTIONS, option)) return flag(option, controls);
  const command = text.match(/^highwater (.*)/)?.[1] ?? "";
  const [pattern, counterpart] = COMMANDS.find(([pattern]) => pattern.test(command)) ?? [];
  return pattern ? counterpart(controls, ...command.match(pattern).slice(1)) : html`<code>${text}</code>`;
}

function flag(text, { option }) {
  const [name, value] = text.split(" ");
  if (name === "--set") return html`<code>SET '${value.replace("=", "' = '")}';</code>`;
  const { label, example } = OPTIONS[name];
  return control(value ? `${label} from the ${value}` : label, option, name, value ?? (example ? "" : true));
}

const FLAG = String.raw`(?<!\S)(?:--reprocess beginning|--set \w+=\w+|${Object.keys(OPTIONS).join("|")})(?![\w-])`;

/** Splits a text at code, at flags, and at names in quotes, which are the user's and stay as they are. */
const PARTS = new RegExp(`(\`[^\`]*\`|"[^"]*"|${FLAG})`);

/** A text in which the server says what to do. */
export function Advice({ text }) {
  // one passes a flag, but chooses a control
  const parts = text.replace(new RegExp(`\\b(?:pass|say) (?=${FLAG})`, "g"), "choose ").split(PARTS);
  const shown = (controls) =>
    parts.map((part, at) => {
      if (at % 2 === 0 || part.startsWith('"')) return part;
      return part.startsWith("`") ? code(part.slice(1, -1), controls) : flag(part, controls);
    });
  return html`<${Controls.Consumer}>${shown}<//>`;
}
