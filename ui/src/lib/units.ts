// Numbers for people to read.

import { formatDuration } from "./time";

export const UNITS = ["number", "bytes", "bytes/s", "bits/s", "seconds", "ratio", "percent", "per second"] as const;
export type Unit = (typeof UNITS)[number];

/** A sample value of the API, which writes infinity as Go does. */
export const parseValue = (text: string) => (text === "+Inf" ? Infinity : text === "-Inf" ? -Infinity : Number(text));

export const formatCount = (count: number) => count.toLocaleString("en-US");
export const plural = (count: number, noun: string) =>
  `${formatCount(count)} ${noun}${count === 1 || noun.endsWith("s") ? "" : "s"}`;

const PREFIXES = ["", "k", "M", "G", "T", "P", "E"];

export function formatValue(value: number, unit: Unit, digits = 4): string {
  if (!Number.isFinite(value)) return Number.isNaN(value) ? "NaN" : value > 0 ? "+Inf" : "-Inf";
  const round = (v: number) => `${+v.toPrecision(digits)}`;
  const size = Math.abs(value);
  const scaled = (base: number, suffix: (prefix: string) => string) => {
    const power =
      size >= base ** PREFIXES.length
        ? 0
        : Math.max(
            0,
            PREFIXES.findLastIndex((_, i) => size >= base ** i),
          );
    return round(value / base ** power) + suffix(PREFIXES[power]);
  };
  switch (unit) {
    case "number":
      return scaled(1000, (prefix) => prefix);
    case "per second":
      return scaled(1000, (prefix) => `${prefix}/s`);
    case "bits/s":
      return scaled(1000, (prefix) => ` ${prefix}bit/s`);
    case "bytes":
      return scaled(1024, (prefix) => (prefix ? ` ${prefix.toUpperCase()}iB` : " B"));
    case "bytes/s":
      return `${formatValue(value, "bytes", digits)}/s`;
    case "ratio":
      return `${round(value * 100)}%`;
    case "percent":
      return `${round(value)}%`;
    case "seconds":
      if (size >= 120 && size < 1e10 && digits <= 6) return formatDuration(Math.round(value), Math.max(2, digits - 2));
      if (size >= 1 || size === 0) return `${round(value)} s`;
      return size >= 1e-3 ? `${round(value * 1e3)} ms` : `${round(value * 1e6)} µs`;
  }
}

export const formatBytes = (bytes: number) => formatValue(bytes, "bytes", 3);
export const formatSeconds = (seconds: number) => formatValue(seconds, "seconds", 3);
