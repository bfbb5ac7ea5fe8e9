// The last hour of a pipeline, as the server has recorded it. All charts share their span of time and their cursor.

import { get, pipelinePath, repeat } from "./api.js";
import { Chart } from "./chart.js";
import { Component, html } from "./dom.js";
import { amount, bytes, duration, share } from "./format.js";

const PAUSE_MS = 5000;

/** Seconds that the charts can show. */
const SPANS = [300, 900, 3600];

const CHARTS = [
  {
    title: "Rows/s",
    format: amount,
    series: [
      { field: "read", label: "read" },
      { field: "delivered", label: "delivered" },
    ],
  },
  {
    title: "Left out/s",
    format: amount,
    series: [
      { field: "late", label: "late" },
      { field: "refused", label: "bad" },
      { field: "skipped", label: "skipped" },
    ],
  },
  {
    title: "Lag in rows",
    format: amount,
    series: [
      { field: "lag", label: "unread" },
      { field: "waiting_rows", label: "waiting" },
    ],
  },
  { title: "Oldest waiting row", format: duration, series: [{ field: "waiting_seconds" }] },
  { title: "Event time behind", format: duration, series: [{ field: "watermark_delay" }] },
  { title: "State", format: bytes, series: [{ field: "state_bytes" }] },
  { title: "Checkpoint took", format: duration, series: [{ field: "checkpoint_duration" }] },
  { title: "Written for a checkpoint", format: bytes, series: [{ field: "checkpoint_bytes" }] },
  { title: "Memory", format: bytes, series: [{ field: "memory_bytes" }] },
  { title: "CPU, of one core", format: share, series: [{ field: "cpu_cores" }] },
];

export class History extends Component {
  /** `span` is null until one is chosen: then it is the shortest that has all points. */
  state = { interval: null, points: [], span: null, cursor: null };

  componentDidMount() {
    this.polling = repeat(() => this.refresh(), PAUSE_MS);
  }

  componentWillUnmount() {
    this.polling.end();
  }

  shouldComponentUpdate({ isCurrent }, state) {
    return state !== this.state || isCurrent !== this.props.isCurrent;
  }

  async refresh() {
    const { interval, points } = await get(pipelinePath(this.props.name, "/history")).catch(() => this.state);
    this.setState({ interval, points: points.map((point) => ({ ...point, ms: Date.parse(point.at) })) });
  }

  render({ isCurrent }, { interval, points, span: chosen, cursor }) {
    const charts = CHARTS.filter(({ series }) =>
      series.some(({ field }) => points.some((point) => point[field] != null)),
    );
    if (points.length < 2 || charts.length === 0) return null;
    // the browser's clock may differ from the server's
    const to = points.at(-1).ms;
    const span = chosen ?? SPANS.find((seconds) => to - seconds * 1000 <= points[0].ms) ?? SPANS.at(-1);
    const from = to - span * 1000;
    const shared = { points: points.filter(({ ms }) => ms >= from), interval, from, to, cursor, isCurrent };
    const choice = (seconds) =>
      html`<button aria-pressed=${seconds === span} onClick=${() => this.setState({ span: seconds })}>${duration(seconds)}</button>`;
    return html`
      <section aria-label="History">
        <h2>History <span class="actions">${SPANS.map(choice)}</span></h2>
        <div class="charts">
          ${charts.map((chart) => html`<${Chart} key=${chart.title} ...${chart} ...${shared} point=${(cursor) => this.setState({ cursor })} />`)}
        </div>
      </section>
    `;
  }
}
