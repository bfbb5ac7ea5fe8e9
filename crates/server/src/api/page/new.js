// The page "New": a definition is checked while one types, explained, tried, and submitted. It also changes the definition of a pipeline.

import { Controls } from "./advice.js";
import { get, pipelinePath, problemOf, send } from "./api.js";
import { Component, html } from "./dom.js";
import { dropDraft, loadDraft, saveDraft } from "./draft.js";
import { Editor } from "./editor.js";
import { Diff, DryRun } from "./effects.js";
import { Preview } from "./preview.js";
import { address, route } from "./route.js";
import { kindOf } from "./sql.js";
import { focusOption, OptionFields, OPTIONS, withOption } from "./start.js";

const EXAMPLE = `-- Counts the words of generated texts in windows of ten seconds. The output shows the counts.
SET 'pipeline.name' = 'example';

CREATE TABLE messages (
  text STRING,
  sent TIMESTAMP(3),
  WATERMARK FOR sent AS sent - INTERVAL '1' SECOND
) WITH (
  'connector' = 'datagen',
  'rows-per-second' = '100',
  'fields.text.kind' = 'words',
  'fields.text.vocabulary' = '5'
);

CREATE TABLE counts (window_start TIMESTAMP(3), word STRING, n BIGINT) WITH ('connector' = 'print');

INSERT INTO counts
SELECT window_start, word, count(*) AS n
FROM (
  SELECT window_start, unnest(split_words(text)) AS word
  FROM TABLE(TUMBLE(TABLE messages, DESCRIPTOR(sent), INTERVAL '10' SECOND))
)
GROUP BY window_start, word;
`;

/** The ways to try a definition without submitting it. */
const TRIALS = [
  {
    label: "Preview",
    waiting: "Reading the input for some seconds …",
    ask: (page) => send("POST", "preview", page.draft),
    view: Preview,
  },
  {
    label: "Dry run",
    waiting: "Comparing it with the last checkpoint …",
    ask: (page) => send("POST", `dry-run?name=${encodeURIComponent(page.name)}`, page.submission),
    view: DryRun,
    needsVersion: true,
  },
  {
    label: "Diff",
    waiting: "Running both versions over recorded epochs …",
    ask: (page) => send("POST", pipelinePath(page.name, "/diff"), page.submission),
    view: Diff,
    needsVersion: true,
  },
];

const CHECK_PAUSE_MS = 350;

const nameIn = (text) => text.match(/^\s*SET\s+'pipeline\.name'\s*=\s*'([^']*)'/im)?.[1] ?? "";

/** The files of `version` as a request names them, so that the next version keeps them. */
const filesOf = (version) =>
  Object.fromEntries(Object.entries(version?.files ?? {}).map(([name, blake3]) => [name, { blake3 }]));

/** A problem and those beside it, one after the other. */
const each = (problem) => (problem ? [problem, ...(problem.also ?? [])] : []);

/** Says that the editor has a draft, which began `from` a version that may not be the `present` one any more. */
const Restored = ({ from, present, discard }) => html`
  <p class=${from === present ? "soft" : "why"} role="note">
    This is the draft that you left.
    ${from !== present && ` It began from version ${from}, and lacks the changes up to version ${present}.`}
    ${" "}<button type="button" onClick=${discard}>Discard it</button>
  </p>
`;

export class NewPipeline extends Component {
  state = {
    text: null,
    /** The draft that the fields were filled from, if any. */
    restored: null,
    name: this.props.name ?? null,
    kind: "sql",
    directory: "",
    before: null,
    others: new Map(),
    mistakes: [],
    explained: null,
    checked: "",
    busy: false,
    options: {},
    showsOptions: false,
    workers: "",
    trying: null,
    tried: null,
  };

  /** What an advice can do here. */
  controls = {
    option: (flag, value) =>
      this.setState({ options: withOption(this.state.options, flag, value) }, () => this.reveal(flag)),
    reveal: (id) => this.reveal(id),
  };

  /** Moves the focus to a field: that of a flag, or that with an id. */
  reveal(field) {
    if (Object.hasOwn(OPTIONS, field)) this.setState({ showsOptions: true }, () => focusOption(field));
    else document.getElementById(field)?.focus();
  }

  async componentDidMount() {
    get("pipelines").then(
      (others) => this.setState({ others: new Map(others.map(({ name, version }) => [name, version])) }),
      () => {},
    );
    await this.load();
  }

  /** Fills the fields from the draft, or else from the pipeline's present version. */
  async load() {
    let fields = { text: EXAMPLE, name: null, kind: "sql", directory: "", workers: "" };
    if (this.props.name) {
      try {
        const { name, versions, version, definition: text, workers, autoscale } = await get(pipelinePath(this.props.name));
        const before = versions.find((known) => known.version === version);
        fields = { text, name, kind: kindOf(before?.file), directory: before?.directory ?? "", workers, before };
        // A number of workers in the submission would end scaling by load.
        if (autoscale) fields.workers = "";
      } catch (error) {
        return this.setState({ mistakes: [problemOf(error)] });
      }
    }
    const restored = loadDraft(this.props.name);
    this.setState({ ...fields, ...restored?.fields, restored }, () => {
      this.reveal(route().query.get("field"));
      this.check();
    });
  }

  discard = () => {
    dropDraft(this.props.name);
    this.load();
  };

  cancelCheck() {
    clearTimeout(this.due);
    this.checking?.abort();
  }

  componentWillUnmount() {
    this.cancelCheck();
  }

  change(changed) {
    const version = this.state.restored?.version ?? this.state.before?.version;
    this.setState({ ...changed, checked: "" }, () => saveDraft(this.props.name, this.state, version));
    clearTimeout(this.due);
    this.due = setTimeout(() => this.check(), CHECK_PAUSE_MS);
  }

  async check() {
    this.checking?.abort();
    const { signal } = (this.checking = new AbortController());
    this.setState({ checked: "Checking …" });
    try {
      const { problems, explain } = await send("POST", "check", this.draft, signal);
      const mistakes = problems.flatMap(each);
      // a check knows no name, so the plan begins with a default one
      const explained = explain?.replace(/^pipeline [^,]*, /, "") ?? null;
      this.setState({ mistakes, explained, checked: mistakes.length ? "" : "No mistakes found." });
    } catch (error) {
      if (signal.aborted) return;
      // a server without this route checks when the definition is submitted
      const checked = error.status === 404 ? "It is checked when you submit it." : `Not checked: ${error.message}`;
      this.setState({ mistakes: [], explained: null, checked });
    }
  }

  /** The definition as `check` and `preview` take it. */
  get draft() {
    const { text, kind, directory, before } = this.state;
    const { folder, settings, project } = before ?? {};
    // the folders of a version may be gone, or on another node; one that was typed here has to exist
    const directory_optional = Boolean(before) && [before.directory, ""].includes(directory);
    const places = { folder, directory: directory || undefined, directory_optional };
    return { text, kind, ...places, settings, files: filesOf(before), project };
  }

  get submission() {
    const { before, others, options, workers } = this.state;
    const { text, kind, ...rest } = this.draft;
    const file = before?.file ?? `${this.name || "pipeline"}.${kind}`;
    const replaces = before?.version ?? others.get(this.name) ?? 0;
    return { definition: text, file, replaces, workers: Number(workers) || undefined, first_start: options, ...rest };
  }

  async try(trial) {
    if (this.state.trying) return;
    const asked = JSON.stringify(this.submission);
    this.setState({ trying: trial, tried: null });
    try {
      const result = await trial.ask(this);
      const reveal = () => document.getElementById("result")?.scrollIntoView({ block: "nearest" });
      this.setState({ trying: null, tried: { view: trial.view, result, asked } }, reveal);
    } catch (error) {
      // a check that is due would replace this error by its own verdict
      this.cancelCheck();
      this.setState({ trying: null, mistakes: each(problemOf(error)), checked: "" });
    }
  }

  get name() {
    return this.state.name ?? nameIn(this.state.text ?? "");
  }

  submit = async (event) => {
    event.preventDefault();
    if (this.state.busy) return;
    this.cancelCheck();
    this.setState({ busy: true, checked: "Submitting …" });
    try {
      const { name } = await send("PUT", pipelinePath(this.name), this.submission);
      dropDraft(this.props.name);
      location.hash = address(["pipelines", name]);
    } catch (error) {
      this.setState({ busy: false, mistakes: each(problemOf(error)), checked: "" });
    }
  };

  render(props, state) {
    return html`<${Controls.Provider} value=${this.controls}>${this.content(props, state)}<//>`;
  }

  content({ name: changes, silent }, { text, kind, directory, others, mistakes, explained, checked, busy }) {
    const title = html`<h1 tabindex="-1">${changes ? `New version of ${changes}` : "New pipeline"}</h1>`;
    if (text === null) return html`${title}<p class="soft">${mistakes[0]?.detail ?? "Asking the server …"}</p>`;
    const { trying, tried, workers, options, showsOptions, restored, before } = this.state;
    const replaces = !changes && others.has(this.name);
    return html`
      ${title}
      ${restored && html`<${Restored} from=${restored.version} present=${before?.version} discard=${this.discard} />`}
      <form onSubmit=${this.submit}>
        <p class="fields">
          ${
            !changes &&
            html`
            <label>
              Name
              <input
                value=${this.name}
                required
                pattern="[A-Za-z0-9\\-][A-Za-z0-9_\\-]*"
                maxlength="64"
                spellcheck=${false}
                title="Letters, digits, - and _, not beginning with _"
                onInput=${(event) => this.change({ name: event.target.value || null })}
              />
            </label>
            <label>
              Written in
              <select value=${kind} onChange=${(event) => this.change({ kind: event.target.value })}>
                <option value="sql">SQL</option>
                <option value="yaml">YAML, an operator graph</option>
              </select>
            </label>
          `
          }
          <label>
            Workers
            <input id="workers" type="number" min="1" max="1024" placeholder=${before ? "same" : "1"} value=${workers} onInput=${(event) => this.change({ workers: event.target.value })} />
          </label>
          <label class="long">
            Runs in
            <input
              value=${directory}
              placeholder="the directory of the server; relative paths begin there"
              spellcheck=${false}
              onInput=${(event) => this.change({ directory: event.target.value })}
            />
          </label>
        </p>
        <${Editor} text=${text} kind=${kind} mistakes=${mistakes} onText=${(text) => this.change({ text })} />
        ${
          (changes || showsOptions || Object.keys(options).length > 0) &&
          html`<details class="options" open=${showsOptions} onToggle=${(event) => this.setState({ showsOptions: event.target.open })}>
            <summary>What becomes of its state</summary>
            <${OptionFields} options=${options} change=${(options) => this.setState({ options })} />
          </details>`
        }
        <p class="choice">
          <span role="status" class="soft">${trying?.waiting ?? checked}</span>
          ${replaces && html`<span>There is a pipeline ${this.name}: this replaces its definition.</span>`}
          ${TRIALS.filter((trial) => changes || !trial.needsVersion).map(
            (trial) =>
              html`<button type="button" disabled=${busy || silent} aria-disabled=${Boolean(trying)} onClick=${() => this.try(trial)}>${trial.label}</button>`,
          )}
          <button class="main" disabled=${busy || silent}>${replaces || changes ? "Submit the new version" : "Submit"}</button>
        </p>
      </form>
      ${tried && html`<${tried.view} result=${tried.result} stale=${tried.asked !== JSON.stringify(this.submission)} />`}
      ${explained && html`<section><h2>What it does</h2><pre class="explained" tabindex="0">${explained}</pre></section>`}
    `;
  }
}
