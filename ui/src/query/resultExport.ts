// A result, or the request for it, as text for other programs.

import { apiUrl, encode, queryPath } from "../api/client";
import type { Histogram, Series } from "../api/types";
import { toCsv } from "../lib/export";
import { selector } from "../lib/labels";
import type { Result } from "./useResult";

/** All floats and histograms of a series, by time. */
export function pointsOf({ value, histogram, values = [], histograms = [] }: Series): [number, string | Histogram][] {
  return [value, histogram, ...values, ...histograms].filter((point) => !!point).sort((a, b) => a[0] - b[0]);
}

export function resultCsv({ series, earlier }: Result): string {
  const rows = [...series, ...earlier].flatMap((one) => {
    const name = selector(one.metric);
    return pointsOf(one).map(([time, value]) => [
      name,
      new Date(Math.round(time * 1000)).toISOString(),
      typeof value === "string" ? value : JSON.stringify(value),
    ]);
  });
  return toCsv([["series", "time", "value"], ...rows]);
}

export function curlCommand({ params }: Result): string {
  const quote = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;
  const fields = [...encode(params)].map(([name, value]) => `--data-urlencode ${quote(`${name}=${value}`)}`);
  return ["curl", quote(apiUrl(queryPath(params))), ...fields].join(" ");
}
