// Positions and labels on the time axis of the cluster page. The node has the same scale, in spans.rs.

import { formatTime } from "../../lib/time";
import { DAY_MS, type Axis } from "./overview";

const LOG_UNIT_MS = 300_000;
const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const YEAR = 365 * DAY_MS;

const scaledAge = (axis: Axis, time: number) => {
  const age = Math.max(0, axis.end - time);
  return axis.isLogarithmic ? Math.log1p(age / LOG_UNIT_MS) : age;
};

/** 0 at the left end and before, 1 at the right end and after. */
export const position = (axis: Axis, time: number) =>
  Math.max(0, 1 - scaledAge(axis, time) / scaledAge(axis, axis.start));

export function timeAt(axis: Axis, at: number) {
  const scaled = (1 - at) * scaledAge(axis, axis.start);
  return axis.end - (axis.isLogarithmic ? Math.expm1(scaled) * LOG_UNIT_MS : scaled);
}

export const weekday = (time: number, timeZone: string) =>
  new Date(time).toLocaleDateString("en-US", { timeZone, weekday: "short" });

/** "Tue 2026-01-27 14:30" */
export const dayAndTime = (time: number, zone: string) =>
  `${weekday(time, zone)} ${formatTime(time / 1000, zone).slice(0, -3)}`;

/** Those of a higher rank stay where there is no room for all. */
const AGES: [ms: number, text: string][] = [
  [HOUR, "1 hour"],
  [DAY_MS, "1 day"],
  [YEAR, "1 year"],
  [7 * DAY_MS, "1 week"],
  [30 * DAY_MS, "30 days"],
  [10 * MINUTE, "10 min"],
  [6 * HOUR, "6 hours"],
  [5 * YEAR, "5 years"],
  [90 * DAY_MS, "90 days"],
  [3 * DAY_MS, "3 days"],
  [30 * MINUTE, "30 min"],
  [5 * MINUTE, "5 min"],
  [2 * MINUTE, "2 min"],
  [MINUTE, "1 min"],
  [MINUTE / 2, "30 s"],
];
const STEPS = [1, 5, 10, 30, 60, 180, 360, 720].map((n) => n * MINUTE).concat([1, 2, 7, 14].map((n) => n * DAY_MS));

export type Tick = { at: number; text: string };

/** Labels that are at least 1 / `count` apart, and away from both ends: ages on a logarithmic axis, otherwise times. */
export function ticks(axis: Axis, count: number, timeZone: string): Tick[] {
  const found: Tick[] = [];
  const add = (time: number, text: string, room: number) => {
    const at = position(axis, time);
    const isFree = found.every((tick) => Math.abs(tick.at - at) * count >= room);
    if (isFree && at > 0 && (axis.isLogarithmic || at * count >= 0.2) && (1 - at) * count >= 0.8)
      found.push({ at, text });
  };
  if (axis.isLogarithmic) {
    AGES.forEach(([age, text]) => add(axis.end - age, text, 1));
    return found;
  }
  const least = (axis.end - axis.start) / count;
  const step = STEPS.find((step) => step >= least) ?? Math.ceil(least / DAY_MS) * DAY_MS;
  const offset = (time: number) => Date.parse(`${formatTime(time / 1000, timeZone).replace(" ", "T")}Z`) - time;
  const first = Math.floor((axis.start + offset(axis.start)) / step) * step;
  for (let local = first; local < axis.end + DAY_MS; local += step) {
    // The first offset may be that of the other side of a change to or from summer time.
    const time = local - offset(local - offset(local));
    const day = step < 7 * DAY_MS ? { weekday: "short" as const } : { month: "short" as const };
    const date = () => new Date(time).toLocaleDateString("en-GB", { timeZone, day: "numeric", ...day });
    const text = formatTime(time / 1000, timeZone);
    // Times that a change to summer time skips fall on earlier labels, and find no room there.
    add(time, step > 90 * DAY_MS ? text.slice(0, 7) : local % DAY_MS ? text.slice(11, 16) : date(), 0.5);
  }
  return found;
}
