// What a chart shows. `lines.ts` and `heatmap.ts` make a `Plot` from series; `Chart.tsx` displays any of them.

/** Start and end, Unix seconds. */
export type Span = [number, number];

/** The evaluation times of a range query, seconds. */
export type Grid = { start: number; end: number; step: number };

export const stepCount = ({ start, end, step }: Grid) => Math.floor((end - start) / step + 1e-3) + 1;
export const indexAt = (grid: Grid, time: number) => Math.round((time - grid.start) / grid.step);
export const timeAt = (grid: Grid, index: number) => grid.start + index * grid.step;

/** A canvas, with the pixel position of each step and value. */
export type Surface = {
  context: CanvasRenderingContext2D;
  x: (index: number) => number;
  y: (value: number) => number;
  isDark: boolean;
};

/** One point. `curve` has the heights of its whole line. */
export type Reading = { name: string; text: string; y: number; color?: string; curve?: Float64Array };

/** A row is a line, or a bucket of a heat map. */
export type Plot = {
  grid: Grid;
  rows: number;
  range: [min: number, max: number];
  ticks: { value: number; text: string }[];
  paint: (surface: Surface) => void;
  /** The row nearest to a height at a step; -1 if there is none. */
  nearest: (index: number, y: number) => number;
  read: (index: number, row: number) => Reading;
};

/** 0 at the bottom of the chart, 1 at its top. */
export const heightShare = ({ range: [min, max] }: Plot, value: number) => (value - min) / (max - min);
