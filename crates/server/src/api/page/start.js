// The options of a start, which errors advise as flags, and the fields that set them.

import { html } from "./dom.js";

/** For each flag the name that the page has for it, and its meaning. One with an `example` takes a text; the others are switches. */
export const OPTIONS = {
  "--accept-gap": { label: "Accept gap", about: "skip input that is no longer available" },
  "--allow-dropped-state": {
    label: "Allow dropped state",
    about: "drop state that nothing gives again, such as unpublished records",
  },
  "--from-now": { label: "From now", about: "apply the change only to the rows to come" },
  "--recompute": { label: "Recompute", about: "compute all outdated results again" },
  "--skip-refused": { label: "Skip refused", about: "skip records that a sink's target permanently rejects" },
  "--take-over": { label: "Take over", about: "take it over from another server" },
  "--write-again": { label: "Write again", about: "write all rows again that it has written with another store" },
  "--from-savepoint": { label: "From savepoint", about: "begin at this savepoint", example: "its name, or its URL" },
  "--refill": {
    label: "Refill",
    about: "replace all rows in the targets of these keyed sinks",
    example: "their names, with commas between them",
    isList: true,
  },
  "--skip-record": {
    label: "Skip record",
    about: "continue without these records, which loses them",
    example: "as in its error: clicks:3fa29c1e:17",
    isList: true,
  },
  "--reset-watermark": {
    label: "Reset watermark",
    about: "lower the watermark of these tables, so that windows open again",
    example: "clicks, or clicks@2026-01-31T12:00:00Z",
    isList: true,
  },
  "--reprocess": {
    label: "Reprocess",
    about: "drop all state and read the input again",
    example: "beginning, or a time: 2026-01-31T12:00:00Z",
  },
};

/** The name that the API has for a flag. */
const nameOf = (flag) => flag.slice(2).replaceAll("-", "_");

/** `options`, as the API takes them, with `flag` set to `value`; false or an empty text leaves it out. */
export function withOption(options, flag, value) {
  const { [nameOf(flag)]: _, ...others } = options;
  const taken = value && OPTIONS[flag]?.isList ? value.split(",").map((name) => name.trim()) : value;
  return value ? { ...others, [nameOf(flag)]: taken } : others;
}

/** Moves the focus to the field of `flag`. */
export const focusOption = (flag) => document.querySelector(`input[name="${flag}"]`)?.focus();

/** A field for each option, or for each of `flags`. `change` gets all options whenever one changes. */
export const OptionFields = ({ options, change, flags = Object.keys(OPTIONS) }) =>
  flags.map((flag) => {
    const { label, about, example } = OPTIONS[flag];
    const value = options[nameOf(flag)];
    const set = ({ target }) => change(withOption(options, flag, example ? target.value : target.checked));
    const text = html`${label}<span class="soft">: ${about}</span>`;
    return example
      ? html`<label>${text}<br /><input class="option" name=${flag} value=${String(value ?? "")} placeholder=${example} onInput=${set} /></label>`
      : html`<label><input type="checkbox" name=${flag} checked=${Boolean(value)} onInput=${set} /> ${text}</label>`;
  });
