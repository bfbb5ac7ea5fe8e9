// Why a pipeline is not further, as the server explains it.

import { Advice } from "./advice.js";
import { html } from "./dom.js";
import { Prose, Time } from "./parts.js";

/** Causes that a pipeline has when all is well: its definition says so. */
const EXPECTED = ["window_open", "waits_for_end", "waits_for_checkpoint", "file_open"];

/** Causes that say no more than the status and the last error, which the page shows anyway. */
const STATUSES = ["failed", "stopped", "finished", "restarting"];

/** True if the causes are worth a box of their own. */
export const explains = (live) =>
  live?.why?.length > 0 && (live.state === "running" || !STATUSES.includes(live.why[0].cause));

/** The nearest cause if something should be done about it. */
export function trouble(live) {
  const nearest = live?.why?.[0];
  return nearest && !EXPECTED.includes(nearest.cause) && nearest.detail !== "handover" ? nearest : null;
}

/** The most specific name of a cause. "Some rows" would not say what happens to them. */
const label = ({ cause, detail }) => (detail && detail !== "some_rows" ? detail : cause).replaceAll("_", " ");

/** The verdict on a pipeline, with the nearest cause that leads to it. */
export function Health({ live }) {
  const health = live?.health ?? "unknown";
  const follower = health !== "unhealthy" && live?.why?.find(({ detail }) => detail === "handover");
  const cause = follower || live?.why?.find((cause) => cause.health === health && cause.detail !== "standby");
  const detail = (health === "unhealthy" || cause?.detail) && html` <span class="soft">${label(cause)}</span>`;
  return html`<span class=${`health ${health}`} title=${cause?.text}>${health}${detail}</span>`;
}

/** What the pipeline waits for: the nearest cause, then what is behind it. */
export function Why({ live }) {
  const [nearest, ...more] = live.why;
  const cause = ({ text, since, since_first_seen, help }) => html`
    <p><${Prose} text=${text} />${since && html` <span class="soft">since <${Time} at=${since} />${since_first_seen && " or earlier"}</span>`}</p>
    ${help && html`<p class="soft"><${Advice} text=${help} /></p>`}
  `;
  return html`
    <section class=${`why ${trouble(live) && live.health !== "idle" ? "" : "expected"}`} aria-label="What it waits for">
      ${cause(nearest)}
      ${more.length > 0 && html`<ul>${more.map((next) => html`<li>${cause(next)}</li>`)}</ul>`}
    </section>
  `;
}
