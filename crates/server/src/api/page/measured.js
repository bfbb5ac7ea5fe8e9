// Tells a drawing how wide it may be.

import { Component, createRef, html } from "./dom.js";

/** A block whose content is what `draw` returns for its width in pixels. */
export class Measured extends Component {
  block = createRef();
  state = { width: 0 };

  componentDidMount() {
    const measure = () => this.block.current && this.setState({ width: this.block.current.clientWidth });
    // drawing changes the height, which must not happen while the observer reports
    this.observer = new ResizeObserver(() => requestAnimationFrame(measure));
    this.observer.observe(this.block.current);
    measure();
  }

  componentWillUnmount() {
    this.observer.disconnect();
  }

  render({ draw }, { width }) {
    return html`<div ref=${this.block}>${width > 0 && draw(width)}</div>`;
  }
}
