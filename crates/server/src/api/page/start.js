// Starts a pipeline with the flags that errors advise.

import { html } from "./dom.js";

const SWITCHES = {
  "--accept-gap": "Leave out input that is gone",
  "--allow-dropped-state": "Drop the state of steps that the definition has no more",
  "--from-now": "Let new queries begin with the rows to come, without their past",
  "--recompute": "Compute steps again that hold rows of an older query",
  "--skip-refused": "Leave out records that a sink's target refuses for good",
  "--take-over": "Take it over from another server",
};

const TEXTS = {
  "--from-savepoint": "Begin at this savepoint",
  "--reprocess": "Drop all state and read again from “beginning”, or a time",
};

/** The name that the API has for a flag. */
const nameOf = (flag) => flag.slice(2).replaceAll("-", "_");

/** The options that the fields of `form` have, as the API takes them. */
export function optionsOf(form) {
  const given = [...new FormData(form)].filter(([flag, value]) => flag.startsWith("--") && value !== "");
  return Object.fromEntries(given.map(([flag, value]) => [nameOf(flag), flag in SWITCHES || value]));
}

const labelled = (flag, about) => html`${about} <code class="soft">${flag}</code>`;

/** A field for each flag. */
export const OptionFields = () => html`
  ${Object.entries(SWITCHES).map(([flag, about]) => html`<label><input type="checkbox" name=${flag} /> ${labelled(flag, about)}</label>`)}
  ${Object.entries(TEXTS).map(([flag, about]) => html`<label>${labelled(flag, about)}<br /><input name=${flag} /></label>`)}
`;

/** A form with the flags; `start` gets those that were chosen. */
export function StartOptions({ name, error, busy, start, close }) {
  const submit = (event) => {
    event.preventDefault();
    start(optionsOf(event.target));
  };
  return html`
    <form onSubmit=${submit}>
      <h2>Start ${name} with options</h2>
      ${error}
      <${OptionFields} />
      <p class="choice">
        <button type="button" onClick=${close}>Cancel</button>
        <button class="main" disabled=${busy}>Start</button>
      </p>
    </form>
  `;
}
