// What the processes of a pipeline print: rows of `print` and log lines. It follows while its end is in view.

import { pipelinePath, read } from "./api.js";
import { Component, createRef, html } from "./dom.js";

const LINES_KEPT = 2000;
const AGAIN_MS = 3000;

const level = (line) =>
  line
    .match(/^\S+\s+(WARN|ERROR)\b|^(warning|error)\b/i)
    ?.slice(1)
    .find(Boolean)
    ?.toLowerCase() ?? "";

export class Output extends Component {
  state = { lines: [], first: 0, refused: null };
  box = createRef();
  atEnd = true;

  componentDidMount() {
    // a browser allows few connections to one server, so a page in the background holds none
    this.onVisibility = () => (document.hidden ? this.close() : this.open());
    document.addEventListener("visibilitychange", this.onVisibility);
    this.onVisibility();
    if (this.props.attempt) this.box.current.scrollIntoView({ block: "center" });
  }

  componentWillUnmount() {
    document.removeEventListener("visibilitychange", this.onVisibility);
    this.close();
  }

  shouldComponentUpdate(_, state) {
    return state !== this.state;
  }

  componentDidUpdate() {
    if (this.atEnd && this.box.current) this.box.current.scrollTop = this.box.current.scrollHeight;
  }

  close() {
    this.reading?.abort();
    clearTimeout(this.again);
  }

  async open() {
    this.close();
    const reading = (this.reading = new AbortController());
    const { name, attempt } = this.props;
    let rest = "";
    let [lines, first] = [[], 0];
    const take = (text) => {
      const all = lines.concat((rest + text).split("\n"));
      rest = all.pop();
      lines = all.slice(-LINES_KEPT);
      first += all.length - lines.length;
      this.setState({ lines, first, refused: null });
    };
    try {
      await read(pipelinePath(name, attempt ? `/logs?attempt=${attempt}` : "/logs?follow=true"), reading.signal, take);
      if (rest) take("\n");
      if (attempt) return;
    } catch (error) {
      if (reading.signal.aborted) return;
      if (error.problem) this.setState({ refused: error.problem.detail });
    }
    this.again = setTimeout(() => this.open(), AGAIN_MS);
  }

  onScroll = ({ target }) => {
    this.atEnd = target.scrollHeight - target.scrollTop - target.clientHeight < 8;
  };

  render({ attempt, newest }, { lines, first, refused }) {
    return html`
      <section id="output" tabindex="-1">
        <h2>
          Output
          ${attempt && html`<span class="soft">of attempt ${attempt}</span><button onClick=${newest}>Follow the newest</button>`}
        </h2>
        ${refused && html`<p class="soft">${refused}</p>`}
        <div class="output" ref=${this.box} onScroll=${this.onScroll} tabindex="0" role="log" aria-live="off" aria-label="Output">
          ${lines.length === 0 && html`<span class="soft">No output.</span>`}
          ${lines.map((line, at) => html`<div key=${first + at} class=${level(line)}>${line || " "}</div>`)}
        </div>
      </section>
    `;
  }
}
