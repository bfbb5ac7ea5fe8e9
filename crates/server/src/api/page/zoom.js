// A window onto a drawing. It fits the drawing to its width, zooms by buttons, keys and Ctrl with the wheel, and pans by scrolling or dragging.

import { Component, createRef, html } from "./dom.js";
import { share } from "./format.js";

const STEP = 1.25;
const SCALE_MAX = 2;

/** Pixels that the mouse moves before a press is a drag, and no click. */
const DRAG_MIN = 4;

/** `width` and `height` are those of the drawing, `room` is the width of the window. */
export class Zoom extends Component {
  window = createRef();
  /** `scale` is null while the drawing is fitted. */
  state = { scale: null };

  get fitted() {
    return Math.min(this.props.room / this.props.width, 1);
  }

  get scale() {
    return Math.max(this.state.scale ?? 0, this.fitted);
  }

  fit = () => this.setState({ scale: null });

  /** Zooms by `factor`. The point of the window at `x` and `y` stays where it is. */
  zoom(factor, x = this.window.current.clientWidth / 2, y = this.window.current.clientHeight / 2) {
    const view = this.window.current;
    const scale = Math.min(Math.max(this.scale * factor, this.fitted), SCALE_MAX);
    const growth = scale / this.scale;
    const [left, top] = [(view.scrollLeft + x) * growth - x, (view.scrollTop + y) * growth - y];
    this.setState({ scale: scale === this.fitted ? null : scale }, () => view.scrollTo(left, top));
  }

  onKeyDown = (event) => {
    // with these the keys are the browser's own zoom
    if (event.ctrlKey || event.metaKey) return;
    if (event.key === "+" || event.key === "=") this.zoom(STEP);
    if (event.key === "-") this.zoom(1 / STEP);
    if (event.key === "0") this.fit();
  };

  onWheel = (event) => {
    if (!event.ctrlKey) return;
    event.preventDefault();
    const { left, top } = this.window.current.getBoundingClientRect();
    this.zoom(STEP ** Math.min(Math.max(-event.deltaY / 25, -1), 1), event.clientX - left, event.clientY - top);
  };

  onPointerDown = ({ clientX, clientY }) => {
    const { scrollLeft, scrollTop } = this.window.current;
    this.grip = { clientX, clientY, scrollLeft, scrollTop };
  };

  onPointerMove = (event) => {
    // a finger scrolls by itself
    if (event.pointerType !== "mouse" || event.buttons !== 1 || !this.grip) return;
    const [x, y] = [event.clientX - this.grip.clientX, event.clientY - this.grip.clientY];
    if (Math.hypot(x, y) < DRAG_MIN) return;
    this.window.current.setPointerCapture(event.pointerId);
    this.window.current.scrollTo(this.grip.scrollLeft - x, this.grip.scrollTop - y);
  };

  render({ title, width, height, children }) {
    const { scale, fitted } = this;
    return html`
      <h2>
        ${title}
        <span class="actions">
          <span class="soft">${share(scale)}</span>
          <button aria-label="Zoom out" title="Zoom out (-)" aria-disabled=${scale <= fitted} onClick=${() => this.zoom(1 / STEP)}>−</button>
          <button aria-label="Zoom in" title="Zoom in (+)" aria-disabled=${scale >= SCALE_MAX} onClick=${() => this.zoom(STEP)}>+</button>
          <button title="Fit the width (0)" aria-pressed=${scale === fitted} onClick=${this.fit}>Fit</button>
        </span>
      </h2>
      <div
        ref=${this.window}
        class=${`zoom ${scale > fitted ? "zoomed" : ""}`}
        tabindex="0"
        role="group"
        aria-label=${`${title}: + and - zoom, 0 fits, the arrow keys pan`}
        onKeyDown=${this.onKeyDown}
        onWheel=${this.onWheel}
        onPointerMove=${this.onPointerMove}
        onPointerUp=${() => (this.grip = null)}
      >
        <div style=${{ width: `${Math.floor(width * scale)}px`, height: `${Math.ceil(height * scale)}px` }} onPointerDown=${this.onPointerDown}>
          <div style=${{ width: `${width}px`, height: `${height}px`, transform: `scale(${scale})` }}>${children}</div>
        </div>
      </div>
    `;
  }
}
