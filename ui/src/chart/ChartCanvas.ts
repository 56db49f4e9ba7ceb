// The canvas of a chart. uPlot draws the axes and handles the selection. The plot is painted once into a layer, and
// while the user zooms only that layer is stretched, so the time for a frame does not depend on the number of series.

import uPlot from "uplot";
import { formatTime } from "../lib/time";
import { heightShare, timeAt, type Plot, type Span } from "./model";

/** A gesture ends when no event has come for this long. */
const GESTURE_END_MS = 250;
const SPAN_MAX = 20 * 365 * 86_400;

/** By default uPlot ignores events on the overlay, and resets its scales on a double click. */
const MOUSE_EVENTS: uPlot.Cursor.Bind = {
  mousedown: (_chart, _target, handle) => (event) => (event.button === 0 ? handle(event) : null),
  mousemove: (_chart, _target, handle) => handle,
  dblclick: () => null,
};

type Options = { height: number; zone: string; isDark: boolean; onZoom?: (span: Span) => void };

/** The time of day, with the date below it where that changes. */
function timeLabels(times: number[], step: number, zone: string): string[] {
  const parts = times.map((time) => formatTime(time, zone, true).split(" "));
  return parts.map(([date, time = ""], i) => {
    if (step >= 86_400) return date;
    return (step >= 60 ? time.slice(0, 5) : time) + (date === parts[i - 1]?.[0] ? "" : `\n${date}`);
  });
}

export class ChartCanvas {
  readonly chart: uPlot;
  private readonly layer = document.createElement("canvas");
  private readonly observer: ResizeObserver;
  private painted?: { plot: Plot; span: Span };
  private gesture = 0;

  constructor(
    parent: HTMLElement,
    private plot: Plot,
    private span: Span,
    private readonly options: Options,
  ) {
    const { height, zone, isDark, onZoom } = options;
    const axis = {
      stroke: isDark ? "#a3adbf" : "#566074",
      font: "11px system-ui, sans-serif",
      ticks: { show: false },
      grid: { stroke: isDark ? "#ffffff14" : "#00000012", width: 1 },
    };
    const texts = () => this.plot.ticks.map((tick) => tick.text);
    const settings: uPlot.Options = {
      width: parent.clientWidth,
      height,
      padding: [10, 30, 0, 0],
      legend: { show: false },
      series: [{}, {}],
      tzDate: (time) => uPlot.tzDate(new Date(time * 1000), zone),
      cursor: {
        y: false,
        points: { show: false },
        drag: { x: !!onZoom, setScale: false, dist: 6 },
        bind: MOUSE_EVENTS,
      },
      // uPlot draws no axis for very large or very close values, so it gets shares of the height.
      scales: { x: { range: () => this.span }, y: { range: () => [0, 1] } },
      axes: [
        { ...axis, space: 80, size: 40, values: (_, times, _axis, _space, step) => timeLabels(times, step, zone) },
        {
          ...axis,
          splits: () => this.plot.ticks.map((tick) => heightShare(this.plot, tick.value)),
          values: texts,
          size: () => 14 + 7 * Math.max(3, ...texts().map((text) => text.length)),
        },
      ],
      hooks: { draw: [() => this.draw()], setSelect: [() => this.select()] },
    };
    this.chart = new uPlot(settings, [span, [null, null]], parent);
    this.observer = new ResizeObserver(() => {
      if (parent.clientWidth !== this.chart.width) this.chart.setSize({ width: parent.clientWidth, height });
    });
    this.observer.observe(parent);
    if (!onZoom) return;
    this.chart.over.addEventListener("wheel", (event) => this.wheel(event), { passive: false });
    this.chart.over.addEventListener("dblclick", () => this.zoom(2));
  }

  show(plot: Plot, span: Span) {
    this.plot = plot;
    if (!this.gesture) this.setSpan(span);
    // The scale of the values never changes for uPlot, so by itself it would keep the axis of the former plot.
    this.chart.redraw(false, true);
  }

  /** Scales the span around the point at `share` of its width, and moves it by `shift` of its width. */
  zoom(factor: number, share = 0.5, shift = 0) {
    if (!this.options.onZoom) return;
    const old = this.span[1] - this.span[0];
    const length = Math.max(1, Math.min(SPAN_MAX, old * factor));
    const start = this.span[0] + (old - length) * share + old * shift;
    clearTimeout(this.gesture);
    this.chart.over.classList.add("zooming");
    this.gesture = window.setTimeout(() => {
      this.gesture = 0;
      this.chart.over.classList.remove("zooming");
      this.options.onZoom!(this.span);
    }, GESTURE_END_MS);
    this.setSpan([start, start + length]);
  }

  destroy() {
    clearTimeout(this.gesture);
    this.observer.disconnect();
    this.chart.destroy();
  }

  private setSpan(span: Span) {
    this.span = span;
    this.chart.setData([span, [null, null]]);
  }

  /** Without Ctrl the wheel scrolls the page. Pinching a touchpad arrives as Ctrl+wheel. */
  private wheel(event: WheelEvent) {
    if (!event.ctrlKey && !event.metaKey) return;
    event.preventDefault();
    const { left, width } = this.chart.over.getBoundingClientRect();
    this.zoom(Math.exp(Math.max(-50, Math.min(50, event.deltaY)) / 250), (event.clientX - left) / width);
  }

  private select() {
    const { left, width } = this.chart.select;
    this.chart.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
    if (width > 0) this.options.onZoom?.([this.chart.posToVal(left, "x"), this.chart.posToVal(left + width, "x")]);
  }

  private paintLayer(width: number, height: number) {
    const { plot, span, layer, painted } = this;
    const isCurrent =
      painted?.plot === plot && `${painted.span}` === `${span}` && layer.width === width && layer.height === height;
    if (isCurrent || (painted?.plot === plot && this.gesture)) return;
    Object.assign(layer, { width, height });
    const [min, max] = plot.range;
    plot.paint({
      context: layer.getContext("2d")!,
      isDark: this.options.isDark,
      x: (index) => ((timeAt(plot.grid, index) - span[0]) / (span[1] - span[0])) * width,
      y: (value) => ((max - value) / (max - min)) * height,
    });
    this.painted = { plot, span };
  }

  private draw() {
    const { ctx, bbox } = this.chart;
    const [left, top, width, height] = [bbox.left, bbox.top, bbox.width, bbox.height].map(Math.round);
    if (width < 1 || height < 1) return;
    this.paintLayer(width, height);
    const [from, until] = this.painted!.span.map(
      (time) => ((time - this.span[0]) / (this.span[1] - this.span[0])) * width,
    );
    ctx.save();
    ctx.beginPath();
    ctx.rect(left, top, width, height);
    ctx.clip();
    ctx.imageSmoothingEnabled = false;
    ctx.drawImage(this.layer, left + from, top, until - from, height);
    ctx.restore();
  }
}
