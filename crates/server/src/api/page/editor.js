// A text area that has numbers of lines, colours words, and underlines mistakes at their place.
//
// Three layers lie on each other: the colours, the underlines, and the text area, whose own text cannot be seen.

import { Advice } from "./advice.js";
import { Completion } from "./completion.js";
import { Component, createRef, html } from "./dom.js";
import { Prose } from "./parts.js";
import { Coloured } from "./sql.js";

/** The mistakes whose line still reads as it did when they were found. */
const placed = (lines, mistakes) => mistakes.filter(({ place }) => place && lines[place.line - 1] === place.text);

function Underlined({ line, places }) {
  const characters = [...line];
  const parts = [];
  let end = 0;
  for (const { column, length } of places.sort((a, b) => a.column - b.column)) {
    const start = Math.max(column - 1, end);
    parts.push(characters.slice(end, start).join(""));
    end = Math.max(start, column - 1 + Math.max(length, 1));
    parts.push(html`<mark>${characters.slice(start, end).join("") || " "}</mark>`);
  }
  return [...parts, characters.slice(end).join("")];
}

export class Editor extends Component {
  area = createRef();

  /** Puts the cursor at a mistake. */
  go({ line, column, length }) {
    const lines = this.props.text.split("\n");
    const before = [...lines[line - 1]].slice(0, column - 1).join("").length;
    const start = lines.slice(0, line - 1).join("\n").length + (line > 1 ? 1 : 0) + before;
    this.area.current.focus();
    this.area.current.setSelectionRange(start, start + length);
  }

  render({ text, kind, mistakes, onText }) {
    const lines = text.split("\n");
    const shown = placed(lines, mistakes);
    const places = (at) => shown.filter(({ place }) => place.line === at + 1).map(({ place }) => place);
    const onKeyDown = (event) => {
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) event.target.form.requestSubmit();
    };
    const number = (_, at) => html`<span class=${places(at).length ? "wrong" : ""}>${at + 1}${"\n"}</span>`;
    const underlined = (line, at) =>
      places(at).length ? html`<${Underlined} line=${line} places=${places(at)} />` : line;
    const area = (attributes) =>
      html`<textarea ...${attributes} ref=${this.area} value=${text} aria-label="Definition" aria-describedby="mistakes" wrap="off"></textarea>`;
    return html`
      <div class="editor" onKeyDown=${onKeyDown}>
        <pre class="numbers" aria-hidden="true">${lines.map(number)}</pre>
        <div class="layers">
          <pre aria-hidden="true"><${Coloured} text=${text} kind=${kind} />${"\n"}</pre>
          <pre class="marks" aria-hidden="true">${lines.map((line, at) => [underlined(line, at), "\n"])}</pre>
          <${Completion} id="editor-suggestions" field=${area} onText=${onText} off=${kind !== "sql"} />
        </div>
      </div>
      <ol id="mistakes" class="mistakes">
        ${mistakes.map(
          (mistake) => html`
            <li>
              ${
                shown.includes(mistake) &&
                html`<button type="button" onClick=${() => this.go(mistake.place)}>Line ${mistake.place.line}</button> `
              }
              <${Prose} text=${mistake.detail} />
              ${mistake.help && html` <span class="soft"><${Advice} text=${mistake.help} /></span>`}
            </li>
          `,
        )}
      </ol>
    `;
  }
}
