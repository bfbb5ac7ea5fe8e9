// Preact, with templates in place of JSX. Whatever a template is given becomes text, never markup.

import { h } from "./vendor/preact.js";
import htm from "./vendor/htm.js";

export { Component, createContext, createRef, render } from "./vendor/preact.js";
export const html = htm.bind(h);
