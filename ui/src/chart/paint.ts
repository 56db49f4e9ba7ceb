// Draws lines and areas. Few are drawn as smooth paths. Many are written into the pixels directly, because the time that
// a canvas takes for antialiased paths would stall the page.

import type { Surface } from "./model";

/** A line, or with `bottom` an area. NaN is a gap. */
export type Shape = { color: string; top: Float64Array; bottom?: Float64Array; dashed: boolean };

const PATH_POINTS_MAX = 20_000;

export function paintShapes(surface: Surface, shapes: Shape[]) {
  if (shapes.length * (shapes[0]?.top.length ?? 0) > PATH_POINTS_MAX) paintPixels(surface, shapes);
  else shapes.forEach((shape) => paintPath(surface, shape));
}

/** The first and last index of each part without gaps. */
function* runs(values: Float64Array) {
  for (let last = 0; last < values.length; last++) {
    if (Number.isNaN(values[last])) continue;
    const first = last;
    while (last + 1 < values.length && !Number.isNaN(values[last + 1])) last++;
    yield [first, last];
  }
}

function paintPath({ context, x, y }: Surface, { color, top, bottom, dashed }: Shape) {
  context.strokeStyle = color;
  context.lineWidth = (dashed ? 1.2 : 1.7) * devicePixelRatio;
  context.lineJoin = "round";
  context.setLineDash(dashed ? [4 * devicePixelRatio] : []);
  for (const [first, last] of runs(top)) {
    context.beginPath();
    context.fillStyle = first === last ? color : `${color}66`;
    if (first === last) {
      context.arc(x(first), y(top[first]), 3 * devicePixelRatio, 0, 2 * Math.PI);
      context.fill();
      continue;
    }
    for (let i = first; i <= last; i++) context.lineTo(x(i), y(top[i]));
    context.stroke();
    if (!bottom) continue;
    for (let i = last; i >= first; i--) context.lineTo(x(i), y(bottom[i]));
    context.fill();
  }
}

/** Fills, in each column of pixels, the rows that a segment crosses. No point is left out, so spikes stay visible. */
function paintPixels({ context, x, y }: Surface, shapes: Shape[]) {
  const { width, height } = context.canvas;
  const image = context.createImageData(width, height);
  const pixels = new Uint32Array(image.data.buffer);
  const columns = shapes[0].top.map((_, i) => Math.round(x(i)));
  for (const { color, top, bottom, dashed } of shapes) {
    const rgba = Uint8Array.from([...color.match(/\w\w/g)!, "ff"], (hex) => parseInt(hex, 16));
    const pixel = new Uint32Array(rgba.buffer)[0];
    for (let i = 0; i < top.length; i++) {
      if (Number.isNaN(top[i])) continue;
      const next = i + 1 < top.length && !Number.isNaN(top[i + 1]) ? i + 1 : i;
      const left = next === i ? columns[i] - 1 : columns[i];
      const length = next === i ? 3 : Math.max(1, columns[next] - left);
      const start = y(top[i]);
      const slope = (y(top[next]) - start) / length;
      const otherStart = bottom ? y(bottom[i]) : start + slope;
      const otherSlope = bottom ? (y(bottom[next]) - otherStart) / length : slope;
      for (let column = Math.max(0, left); column < Math.min(width, left + length); column++) {
        if (dashed && column & 4) continue;
        const a = start + slope * (column - left);
        const b = otherStart + otherSlope * (column - left);
        const last = Math.min(height - 1, a > b ? a : b) | 0;
        for (let row = Math.min(height, Math.max(0, a > b ? b : a)) | 0; row <= last; row++)
          pixels[row * width + column] = pixel;
      }
    }
  }
  context.putImageData(image, 0, 0);
}
