// A chart with what lies over its canvas: the point under the pointer or the keyboard's cursor, markers, incomplete ranges.

import { clamp } from "@mantine/hooks";
import { useEffect, useRef, useState, type KeyboardEvent, type PointerEvent } from "react";
import { createPortal } from "react-dom";
import type { MissingRange } from "../api/types";
import { useScheme, useZone } from "../lib/settings";
import { formatTime } from "../lib/time";
import { ChartCanvas } from "./ChartCanvas";
import { heightShare, indexAt, stepCount, timeAt, type Plot, type Span } from "./model";

export type Marker = { time: number; y: number; label: string; open: () => void };
type Point = { index: number; row: number };
type Props = {
  label: string;
  plot: Plot;
  span?: Span;
  height?: number;
  onZoom?: (span: Span) => void;
  markers?: Marker[];
  missing?: MissingRange[];
};

/** Arguments of `ChartCanvas.zoom`. */
const ZOOM_KEYS: Record<string, [number, number?, number?]> = {
  "+": [0.5],
  "=": [0.5],
  "-": [2],
  "[": [1, 0, -0.5],
  "]": [1, 0, 0.5],
};
const ARROWS: Record<string, [steps: number, rows: number]> = {
  ArrowLeft: [-1, 0],
  ArrowRight: [1, 0],
  ArrowUp: [0, 1],
  ArrowDown: [0, -1],
};

function Overlay({ plot, span, point, markers = [], missing = [] }: Props & { span: Span; point?: Point }) {
  const zone = useZone();
  const x = (time: number) => (100 * (time - span[0])) / (span[1] - span[0]);
  const y = (value: number) => 100 - 100 * heightShare(plot, value);
  const percent = (value: number) => `${clamp(value || 0, 0, 100)}%`;
  const at = (time: number, value: number) => ({ left: percent(x(time)), top: percent(y(value)) });
  const reading = point && point.row < plot.rows && plot.read(point.index, point.row);
  const time = timeAt(plot.grid, point?.index ?? 0);
  const path = (curve: Float64Array) =>
    Array.from(curve, (value, i) =>
      Number.isFinite(y(value))
        ? `${Number.isFinite(y(curve[i - 1])) ? "L" : "M"}${x(timeAt(plot.grid, i))} ${clamp(y(value), -1e6, 1e6)}`
        : "",
    ).join("");
  return (
    <>
      {missing.map(({ from, until }, i) => (
        <div key={i} className="incomplete" style={{ left: percent(x(from)), right: percent(100 - x(until)) }} />
      ))}
      {reading && reading.curve && (
        <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden>
          <path d={path(reading.curve)} stroke={reading.color} />
        </svg>
      )}
      {reading && !Number.isNaN(reading.y) && (
        <i className="point" style={{ ...at(time, reading.y), background: reading.color }} />
      )}
      {markers
        .filter(({ time }) => time >= span[0] && time <= span[1])
        .map((marker, i) => (
          <button
            key={i}
            className="marker"
            tabIndex={-1}
            title={marker.label}
            style={at(marker.time, marker.y)}
            onClick={marker.open}
          />
        ))}
      <div role="status">
        {reading && (
          <div
            className="tooltip"
            style={x(time) > 50 ? { right: percent(102 - x(time)) } : { left: percent(x(time) + 2) }}
          >
            <span className="dim">{formatTime(time, zone, true)}</span> <strong>{reading.text}</strong>{" "}
            <code>{reading.name}</code>
          </div>
        )}
      </div>
    </>
  );
}

export function Chart(props: Props) {
  const { label, plot, height = 360, onZoom } = props;
  const span = props.span ?? [plot.grid.start, plot.grid.end];
  const [zone, isDark] = [useZone(), useScheme() === "dark"];
  const parent = useRef<HTMLDivElement>(null);
  const latestZoom = useRef(onZoom);
  latestZoom.current = onZoom;
  const [canvas, setCanvas] = useState<ChartCanvas>();
  const [point, setPoint] = useState<Point>();
  useEffect(() => {
    const made = new ChartCanvas(parent.current!, plot, span, {
      height,
      zone,
      isDark,
      onZoom: onZoom && ((to) => latestZoom.current!(to)),
    });
    setCanvas(made);
    return () => made.destroy();
  }, [height, zone, isDark]);
  useEffect(() => canvas?.show(plot, span), [canvas, plot, ...span]);

  const last = stepCount(plot.grid) - 1;
  const onPointer = (event: PointerEvent) => {
    const { left, top } = event.currentTarget.getBoundingClientRect();
    const index = clamp(indexAt(plot.grid, canvas!.chart.posToVal(event.clientX - left, "x")), 0, last);
    const [min, max] = plot.range;
    const row = plot.nearest(index, min + (max - min) * canvas!.chart.posToVal(event.clientY - top, "y"));
    const isSelecting = event.pointerType === "mouse" && event.buttons;
    setPoint(row < 0 || isSelecting ? undefined : { index, row });
  };
  const onKeyDown = (event: KeyboardEvent) => {
    if ((event.ctrlKey || event.metaKey || event.altKey) && !event.getModifierState("AltGraph")) return;
    if (event.key in ZOOM_KEYS) canvas?.zoom(...ZOOM_KEYS[event.key]);
    else if (event.key in ARROWS && plot.rows) {
      const [steps, rows] = ARROWS[event.key];
      setPoint(
        point
          ? { index: clamp(point.index + steps, 0, last), row: (point.row + rows + plot.rows) % plot.rows }
          : { index: last, row: 0 },
      );
    } else return;
    event.preventDefault();
  };
  return (
    <div
      className="chart"
      role="application"
      aria-label={`${label}. Arrow keys read its points.`}
      tabIndex={0}
      onKeyDown={onKeyDown}
      onBlur={() => setPoint(undefined)}
    >
      <div ref={parent} style={{ height }} />
      {canvas &&
        createPortal(
          <div
            className="overlay"
            onPointerMove={onPointer}
            onPointerDown={onPointer}
            onPointerLeave={(event) => event.pointerType === "mouse" && setPoint(undefined)}
          >
            <Overlay {...props} span={span} point={point && point.index <= last ? point : undefined} />
          </div>,
          canvas.chart.over,
        )}
    </div>
  );
}
