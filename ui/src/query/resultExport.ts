// A result, or the request for it, as text for other programs.

import { apiUrl, encode, queryPath } from "../api/client";
import type { Histogram, Series } from "../api/types";
import { toCsv } from "../lib/export";
import { selector } from "../lib/labels";
import { formatDuration } from "../lib/time";
import type { Result } from "./useResult";

/** All floats and histograms of a series, by time. */
export function pointsOf({ value, histogram, values = [], histograms = [] }: Series): [number, string | Histogram][] {
  return [value, histogram, ...values, ...histograms].filter((point) => !!point).sort((a, b) => a[0] - b[0]);
}

/** With a comparison, a last column tells the periods apart. */
export function resultCsv({ series, earlier, panel: { compare } }: Result): string {
  const rowsOf = (all: Series[], period: string) =>
    all.flatMap((one) => {
      const name = selector(one.metric);
      return pointsOf(one).map(([time, value]) => [
        name,
        new Date(Math.round(time * 1000)).toISOString(),
        typeof value === "string" ? value : JSON.stringify(value),
        ...(compare ? [period] : []),
      ]);
    });
  const header = ["series", "time", "value", ...(compare ? ["period"] : [])];
  return toCsv([header, ...rowsOf(series, "selected"), ...rowsOf(earlier, `${formatDuration(compare ?? 0)} earlier`)]);
}

export function curlCommand({ params }: Result): string {
  const quote = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;
  const fields = [...encode(params)].map(([name, value]) => `--data-urlencode ${quote(`${name}=${value}`)}`);
  return ["curl", quote(apiUrl(queryPath(params))), ...fields].join(" ");
}
