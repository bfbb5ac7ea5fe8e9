// Rates of a pipeline that runs. The server says totals, which only grow; a rate is the difference of two samples.

import { amount, UNKNOWN } from "./format.js";

/** Time over which a rate is taken, so that it can be read. */
const WINDOW_MS = 4000;

/** A sample is old when the server has not measured again for this long. */
const STALE_MS = 6000;

/** Time over which lag is seen to shrink. */
const TREND_MS = 30_000;

const LAGS_KEPT = 120;

const difference = (now, before) => (now == null || before == null || now < before ? null : now - before);

/** Rows that a source reads, that an operator takes in, or that a sink delivers. */
const rowsOf = ({ kind, rows_in, rows_out, delivery }) =>
  ({ source: rows_out, operator: rows_in, sink: delivery?.delivered_rows })[kind];

/** The sum of what is known, and whether that is all. */
const partialSum = (values) => {
  const found = values.filter((value) => value != null);
  return found.length ? { sum: found.reduce((a, b) => a + b, 0), whole: found.length === values.length } : null;
};

export class Samples {
  #kept = [];
  #changed = 0;
  /** The lag by the time of measuring; null where that was not known. */
  #lags = [];

  /** Takes `live`, as the server says it, or null if it says nothing. */
  add(live) {
    const last = this.#kept.at(-1)?.live;
    if (!live?.at) {
      this.#kept = [];
      return;
    }
    if (live.at === last?.at) return;
    const at = Date.parse(live.at);
    // totals of another process, or of long ago, say nothing about the rate now
    if (last && (last.attempt !== live.attempt || at - Date.parse(last.at) > STALE_MS)) this.#kept = [];
    this.#changed = performance.now();
    this.#kept.push({ at, live });
    // one sample from before the window stays, so that it is always covered
    while (this.#kept.length > 2 && at - this.#kept[1].at >= WINDOW_MS) this.#kept.shift();
    this.#lags = [...this.#lags, { at, lag: this.lag?.sum ?? null }].slice(-LAGS_KEPT);
  }

  /** The newest sample; null if there is none, or only an old one. */
  get live() {
    return performance.now() - this.#changed < STALE_MS ? (this.#kept.at(-1)?.live ?? null) : null;
  }

  /** Rows per second that all sources read. */
  get rate() {
    return this.#rateOf("source");
  }

  /** Rows per second that all sinks and views deliver. */
  get deliveryRate() {
    return this.#rateOf("sink");
  }

  #rateOf(kind) {
    const rates = this.live?.steps?.filter((step) => step.kind === kind).map((step) => this.step(step.id).rows);
    return rates?.length && !rates.includes(null) ? rates.reduce((a, b) => a + b, 0) : null;
  }

  /** Rows that wait to be read by any source; some sources cannot tell. */
  get lag() {
    const sources = this.live?.steps?.filter((step) => step.kind === "source") ?? [];
    return partialSum(sources.map((step) => step.lag));
  }

  get lagText() {
    return this.lag ? `${this.lag.whole ? "" : "≥ "}${amount(this.lag.sum)}` : UNKNOWN;
  }

  /** Seconds until there is no lag if it goes on to shrink as it did of late; null if it does not. */
  get catchUp() {
    const now = this.#lags.at(-1);
    const before = this.#lags.find((point) => point.lag !== null && now.at - point.at <= TREND_MS);
    if (!this.live || !now?.lag || !before || now.at - before.at < TREND_MS / 3) return null;
    const seconds = (now.lag * (now.at - before.at)) / (before.lag - now.lag) / 1000;
    return seconds > 0 && seconds < 30 * 86400 ? seconds : null;
  }

  /** Rows per second through step `id`, and the share of time that each worker spent in it. */
  step(id) {
    const [first, last] = [this.#kept[0], this.#kept.at(-1)];
    const seconds = first && (last.at - first.at) / 1000;
    const [before, now] = [first, last].map((kept) => kept?.live.steps?.find((step) => step.id === id));
    // a step without busy time has no operator: it only passes rows on
    if (!seconds || !before || !now?.busy?.length) return { rows: null, busy: null };
    const per = (total) => (total === null ? null : total / seconds);
    const busy = now.busy.map((total, worker) => per(difference(total, before.busy[worker])));
    return {
      rows: per(difference(rowsOf(now), rowsOf(before))),
      busy: !busy.includes(null) ? busy.map((part) => Math.min(part, 1)) : null,
    };
  }
}

/** How many times the median worker's share the busiest one has; null for one worker, or if all have little to do. */
export function skew(busy) {
  if (!busy || busy.length < 2) return null;
  const sorted = [...busy].sort((a, b) => a - b);
  const median = sorted[Math.floor((sorted.length - 1) / 2)];
  return sorted.at(-1) < 0.05 ? null : sorted.at(-1) / Math.max(median, 0.01);
}
