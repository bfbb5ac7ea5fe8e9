// The address of a page: `#/pipelines/words`, `#/?name=shop`.

/** A part of an address. One that was typed by hand may have a `%` that escapes nothing. */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/** `#/new/words?field=workers` → the path ["new", "words"], and the parameters of the query. */
export function route() {
  const [path, ...query] = location.hash.split("?");
  return { path: path.split("/").slice(1).map(decoded), query: new URLSearchParams(query.join("?")) };
}

/** The address of the page at `path`. Parameters without a value are left out. */
export function address(path, parameters = {}) {
  const query = String(new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)));
  return `#/${path.map(encodeURIComponent).join("/")}${query && `?${query}`}`;
}

/** Changes a parameter of this page's address, without a new entry in the browser's history. */
export function setParameter(name, value) {
  const { path, query } = route();
  history.replaceState(null, "", address(path, { ...Object.fromEntries(query), [name]: value }));
}
