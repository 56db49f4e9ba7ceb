// Classic and native histograms as a heat map. All series are added up; each row is the range between two bounds.

import type { Series } from "../api/types";
import { groupBy, selector } from "../lib/labels";
import { formatValue, parseValue, type Unit } from "../lib/units";
import { indexAt, stepCount, type Grid, type Plot } from "./model";

type Visit = (time: number, lower: number, upper: number, count: number) => void;

const bound = (series: Series) => parseValue(series.metric.le);
const isBucket = (series: Series) => !!series.values && !Number.isNaN(bound(series));
export const isHistogram = (series: Series) => !!series.histograms || isBucket(series);

function visitBuckets(series: Series[], visit: Visit) {
  for (const [time, { buckets = [] }] of series.flatMap((one) => one.histograms ?? [])) {
    for (const [, lower, upper, count] of buckets) visit(time, parseValue(lower), parseValue(upper), +count);
  }
  for (const buckets of groupBy(series.filter(isBucket), (one) => selector({ ...one.metric, le: "" })).values()) {
    // Classic buckets are cumulative.
    const below = new Map<number, [bound: number, count: number]>();
    for (const bucket of buckets.sort((a, b) => bound(a) - bound(b))) {
      for (const [time, value] of bucket.values!) {
        const [lower, count] = below.get(time) ?? [-Infinity, 0];
        visit(time, lower, bound(bucket), +value - count);
        below.set(time, [bound(bucket), +value]);
      }
    }
  }
}

/** Lightness alone carries the value, so it needs no color vision. */
export const heatColor = (share: number, isDark: boolean) =>
  `hsl(${isDark ? 240 - 60 * share : 195 + 45 * share} 70% ${isDark ? 22 + 54 * share : 92 - 62 * share}%)`;

export function heatmapPlot(
  series: Series[],
  grid: Grid,
  unit: Unit,
): Plot & { most: number; heightOf: (value: number) => number } {
  const found = new Set<number>();
  visitBuckets(series, (_, lower, upper) => found.add(lower).add(upper));
  const bounds = [...found].sort((a, b) => a - b);
  while (bounds.length < 2) bounds.push(bounds[0] ?? 0);
  const rowOf = new Map(bounds.map((value, row) => [value, row]));
  const counts = bounds.slice(1).map(() => new Float64Array(stepCount(grid)));
  let most = 0;
  visitBuckets(series, (time, lower, upper, count) => {
    if (!(count > 0)) return;
    // A bucket covers several rows if another histogram has finer ones.
    const first = Math.min(rowOf.get(lower)!, counts.length - 1);
    const rows = counts.slice(first, Math.max(first + 1, rowOf.get(upper)!));
    for (const row of rows) most = Math.max(most, (row[indexAt(grid, time)] += count / rows.length) || 0);
  });
  const text = (row: number) => formatValue(bounds[row], unit, 3);
  return {
    grid,
    most,
    rows: counts.length,
    range: [0, counts.length],
    ticks: bounds
      .map((_, value) => ({ value, text: text(value) }))
      .filter((_, i) => i % Math.ceil(bounds.length / 14) === 0),
    paint({ context, x, y, isDark }) {
      counts.forEach((values, row) =>
        values.forEach((count, i) => {
          if (!count) return;
          const [left, right, top, bottom] = [x(i - 0.5), x(i + 0.5), y(row + 1), y(row)].map(Math.round);
          context.fillStyle = heatColor(count / most, isDark);
          context.fillRect(left, top, right - left || 1, bottom - top || 1);
        }),
      );
    },
    heightOf: (value) => bounds.findLastIndex((lower) => lower < value) + 0.5,
    nearest: (_, y) => Math.max(0, Math.min(counts.length - 1, Math.floor(y))),
    read: (index, row) => ({
      name: `${text(row)} to ${text(row + 1)}`,
      text: formatValue(counts[row][index], "number"),
      y: row + 0.5,
    }),
  };
}
