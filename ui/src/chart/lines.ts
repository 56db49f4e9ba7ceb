// Series as lines or stacked areas.

import type { Labels, Series } from "../api/types";
import { selector } from "../lib/labels";
import { formatValue, type Unit } from "../lib/units";
import { indexAt, stepCount, type Grid, type Plot } from "./model";
import { paintShapes, type Shape } from "./paint";

/** `values` has one number for each step; NaN is a gap. `ago` is set on a line of an earlier time. */
export type Line = { name: string; labels: Labels; color: string; values: Float64Array; ago?: string };

/** Medium lightness for both themes. The first ones do not rely on telling red from green. */
const COLORS = "#3f7fe8 #e07b00 #12a187 #cc62a8 #8a6be0 #a8920a #1aa3cf #e0524d #7d8a9c #69a22e #b07650 #e66f8b".split(
  " ",
);

/** `shift` seconds are added to all times. Series of the same name get the same color from `colors`. */
export function toLines(series: Series[], grid: Grid, shift = 0, colors = new Map<string, string>()): Line[] {
  return series
    .filter((one) => one.values)
    .map(({ metric, values: points }) => {
      const name = selector(metric);
      const values = new Float64Array(stepCount(grid)).fill(NaN);
      // "+Inf" becomes NaN, which is wanted: it cannot be drawn.
      for (const point of points!) values[indexAt(grid, point[0] + shift)] = Number(point[1]);
      if (!colors.has(name)) colors.set(name, COLORS[colors.size % COLORS.length]);
      return { name, labels: metric, color: colors.get(name)!, values };
    });
}

/** Positive and negative values have separate stacks, and so have earlier lines. */
function stack(lines: Line[], steps: number): Shape[] {
  const sums = Array.from({ length: 4 }, () => new Float64Array(steps));
  return lines.map(({ values, color, ago }) => {
    const top = values.map((value, i) =>
      Number.isNaN(value) ? NaN : (sums[(ago ? 2 : 0) + +(value < 0)][i] += value),
    );
    return { color, top, dashed: !!ago, bottom: ago ? undefined : top.map((sum, i) => sum - values[i]) };
  });
}

function extent(shapes: Shape[]): [number, number] {
  let [min, max] = [Infinity, -Infinity];
  for (const { top } of shapes) {
    for (let i = 0; i < top.length; i++) {
      if (top[i] < min) min = top[i];
      if (top[i] > max) max = top[i];
    }
  }
  const limit = (value: number) => Math.max(-1e300, Math.min(1e300, value));
  return min > max ? [0, 1] : [limit(min), limit(max)];
}

/** About five round values, with as many digits as it takes to tell them apart. */
function ticks(min: number, max: number, unit: Unit): Plot["ticks"] {
  const rough = (max - min) / 6;
  const scale = unit.startsWith("bytes") ? 1024 ** Math.max(0, Math.floor(Math.log2(Math.max(max, -min)) / 10)) : 1;
  const power = 10 ** Math.floor(Math.log10(rough / scale)) * scale;
  const step = power * ([1, 2, 5].find((factor) => factor * power >= rough) ?? 10);
  const values = Array.from({ length: 7 }, (_, i) => (Math.ceil(min / step) + i) * step).filter(
    (value) => value <= max,
  );
  const digits = Math.min(16, Math.max(4, Math.ceil(Math.log10(Math.max(max, -min) / step)) + 1 || 0));
  return values.map((value) => ({ value, text: formatValue(value, unit, digits) }));
}

export function linePlot(lines: Line[], grid: Grid, options: { unit: Unit; stacked?: boolean; yMin?: number }): Plot {
  const { unit, stacked, yMin } = options;
  const shapes: Shape[] = stacked
    ? stack(lines, stepCount(grid))
    : lines.map(({ color, values, ago }) => ({ color, top: values, dashed: !!ago }));
  let [low, high] = extent(shapes);
  if (stacked) [low, high] = [Math.min(low, 0), Math.max(high, 0)];
  if (yMin !== undefined) [low, high] = [yMin, Math.max(high, yMin)];
  // Differences from rounding are not magnified to the height of the chart.
  const margin = high - low > Math.abs(high) * 1e-12 ? (high - low) * 0.04 : Math.abs(high) * 0.1 || 1;
  const range: Plot["range"] = [low - margin / 2, high + margin];
  return {
    grid,
    range,
    rows: lines.length,
    ticks: ticks(...range, unit),
    paint: (surface) => paintShapes(surface, shapes),
    nearest(index, y) {
      let [best, least] = [-1, Infinity];
      shapes.forEach(({ top, bottom }, row) => {
        const isInside = bottom && (y - top[index]) * (y - bottom[index]) < 0;
        const distance = isInside ? 0 : Math.abs(top[index] - y);
        if (distance < least) [best, least] = [row, distance];
      });
      return best;
    },
    read(index, row) {
      const { name, color, values, ago } = lines[row];
      const [exact, short] = [`${values[index]}`, formatValue(values[index], unit)];
      const value = Number.isNaN(values[index]) ? "no value" : exact === short ? exact : `${short} (${exact})`;
      return {
        name,
        color,
        text: ago ? `${value}, ${ago} earlier` : value,
        y: shapes[row].top[index],
        curve: shapes[row].top,
      };
    },
  };
}
