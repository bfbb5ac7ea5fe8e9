// Requests to the server, and whether it answers.

const GET_TIMEOUT_MS = 10_000;
const CHANGE_TIMEOUT_MS = 90_000;

/** An answer that refuses: problem details as the command line words them. */
export class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail);
    this.status = status;
    this.problem = problem;
  }
}

/** The server did not answer. */
export class Silent extends Error {}

/** The problem details of any error of a request. */
export const problemOf = (error) => error.problem ?? { detail: error.message };

const listeners = new Set();
let silentSince = null;

/** Calls `listener` with the time since which the server has been silent, or null, whenever that changes. */
export function onContact(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

function contact(answered) {
  const since = answered ? null : (silentSince ?? Date.now());
  if (since === silentSince) return;
  silentSince = since;
  listeners.forEach((listener) => listener(since));
}

async function request(path, options, timeout) {
  const signals = [options.signal, timeout && AbortSignal.timeout(timeout)].filter(Boolean);
  let response;
  try {
    response = await fetch(`api/v1/${path}`, { ...options, signal: AbortSignal.any(signals) });
  } catch (error) {
    if (options.signal?.aborted) throw error;
    contact(false);
    throw new Silent("the server does not answer");
  }
  contact(true);
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({ detail: `the server answered with status ${response.status}` }));
  throw new Refused(response.status, problem);
}

/** A reviver that keeps the text of a number that JavaScript would round or shorten, such as a large BIGINT. */
export const exact = (_, value, context) =>
  typeof value === "number" && context && context.source !== String(value) ? JSON.rawJSON(context.source) : value;

/** What the server says at `path`. `reviver` is as for `JSON.parse`. */
export const get = async (path, reviver = undefined) =>
  JSON.parse(await (await request(path, {}, GET_TIMEOUT_MS)).text(), reviver);

/** Sends `body` to `path` with `method`, and returns the answer. `reviver` is as for `JSON.parse`. */
export async function send(method, path, body = {}, signal = undefined, reviver = undefined) {
  const headers = { "Content-Type": "application/json" };
  const response = await request(path, { method, headers, body: JSON.stringify(body), signal }, CHANGE_TIMEOUT_MS);
  return JSON.parse(await response.text(), reviver);
}

/** Hands `take` the pieces of a text that may never end. */
export async function read(path, signal, take) {
  const response = await request(path, { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) take(piece.value);
}

export const pipelinePath = (name, rest = "") => `pipelines/${encodeURIComponent(name)}${rest}`;

/**
 * Calls `look` now, then `ms` after each time that it is done, as long as the page can be seen: a page in the background asks nothing.
 * Returns a function that ends it, and one that looks at once.
 */
export function repeat(look, ms) {
  let timer = null;
  let busy = false;
  let ended = false;
  const turn = async () => {
    if (busy || ended || document.hidden) return;
    clearTimeout(timer);
    busy = true;
    try {
      await look();
    } finally {
      busy = false;
      timer = setTimeout(turn, ms);
    }
  };
  document.addEventListener("visibilitychange", turn);
  turn();
  const end = () => {
    ended = true;
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", turn);
  };
  return { end, now: turn };
}
