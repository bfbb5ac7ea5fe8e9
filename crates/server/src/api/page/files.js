// @ts-check
// The files of a pipeline's versions: the Python project, and what the definition includes.

import { get, pipelinePath, problemOf, read } from "./api.js";
import { Component, html } from "./dom.js";
import { bytes } from "./format.js";
import { Table } from "./parts.js";

/** @typedef {{ version: number, project?: string, files?: Record<string, string> }} Version */
/** @typedef {{ path: string, bytes: number, digest: string }} File */

/** @param {Version} version */
export const hasFiles = ({ project, files }) => Boolean(project) || Object.keys(files ?? {}).length > 0;

/** The text of one file. */
class Content extends Component {
  async componentDidMount() {
    const { name, version, path } = this.props;
    let text = "";
    try {
      const query = new URLSearchParams({ version, path });
      await read(pipelinePath(name, `/file?${query}`), undefined, (/** @type {string} */ piece) => (text += piece));
      this.setState({ text });
    } catch (error) {
      const { detail, help } = problemOf(error);
      this.setState({ note: [detail, help].filter(Boolean).join("; ") });
    }
  }

  /** @param {{ path: string }} props @param {{ text?: string, note?: string }} state */
  render({ path }, { text, note } = {}) {
    if (text) return html`<pre tabindex="0" role="region" aria-label=${path}>${text}</pre>`;
    return html`<p class="soft">${note ?? (text === "" ? `${path} is empty.` : "Asking the server …")}</p>`;
  }
}

/** The files of `version`, compared with those of the version `before` it, if there is one. */
class Listing extends Component {
  async componentDidMount() {
    const { name, version, before } = this.props;
    /** @type {(number: number) => Promise<File[]>} */
    const list = (number) => get(pipelinePath(name, `/files?version=${number}`));
    try {
      const [files, older] = await Promise.all([list(version), before ? list(before).catch(() => null) : null]);
      const digests = older && new Map(older.map(({ path, digest }) => [path, digest]));
      const code = files.find((file) => file.path.endsWith(".py") && !file.path.endsWith("__init__.py"));
      this.setState({ files, digests, shown: (code ?? files[0])?.path });
    } catch (error) {
      this.setState({ note: problemOf(error).detail });
    }
  }

  /**
   * @param {{ name: string, version: number, before?: number }} props
   * @param {{ files?: File[], digests?: Map<string, string>, shown?: string, note?: string }} state
   */
  render({ name, version, before }, { files, digests, shown, note } = {}) {
    if (!shown) return html`<p class="soft">${note ?? (files ? "This version has none." : "Asking the server …")}</p>`;
    /** @param {File} file */
    const row = ({ path, bytes: size, digest }) => html`
      <tr key=${path}>
        <td><button aria-pressed=${path === shown} onClick=${() => this.setState({ shown: path })}>${path}</button></td>
        <td class="number">${bytes(size)}</td>
        ${digests && html`<td>${digests.has(path) ? digests.get(path) !== digest && "changed" : "new"}</td>`}
      </tr>
    `;
    const heads = { File: "", Size: "number", ...(digests && { [`Since version ${before}`]: "" }) };
    return html`
      <div class="files">
        <${Table} heads=${heads}>${files?.map(row)}<//>
        <${Content} key=${shown} name=${name} version=${version} path=${shown} />
      </div>
    `;
  }
}

export class Files extends Component {
  /**
   * @param {{ details: { name: string, version: number, versions: Version[] } }} props
   * @param {{ chosen?: number }} state
   */
  render({ details: { name, version: present, versions } }, { chosen } = {}) {
    const version = chosen ?? present;
    const before = versions.find((known) => known.version < version)?.version;
    /** @param {{ target: HTMLSelectElement }} event */
    const choose = ({ target }) => this.setState({ chosen: Number(target.value) });
    return html`
      <section aria-label="Files">
        <h2>Files</h2>
        <p>
          <select aria-label="Version of the files" value=${version} onChange=${choose}>
            ${versions.map((known) => html`<option value=${known.version}>Version ${known.version}${known.version === present && " (this one)"}</option>`)}
          </select>
        </p>
        <${Listing} key=${version} name=${name} version=${version} before=${before} />
      </section>
    `;
  }
}
