// Times and durations, both in seconds, to and from text.

export const now = () => Date.now() / 1000;

const UNIT_MS = { y: 31_536_000_000, w: 604_800_000, d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };

/** Reads "1h30m", "1.5h" or a number of seconds. Undefined unless the duration is from 1ms to 100y. */
export function parseDuration(text: string): number | undefined {
  let ms = 0;
  const rest = text.replace(/(\d+(?:\.\d+)?)\s*(ms|[ywdhms]|$)/g, (_, count, unit: keyof typeof UNIT_MS) => {
    ms += count * UNIT_MS[unit || "s"];
    return "";
  });
  return !rest.trim() && ms >= 1 && ms <= 100 * UNIT_MS.y ? Math.round(ms) / 1000 : undefined;
}

/** A duration as PromQL writes it, with at most `parts` units. */
export function formatDuration(seconds: number, parts = Infinity): string {
  let rest = Math.round(Math.abs(seconds) * 1000);
  const found = [];
  for (const [unit, ms] of Object.entries(UNIT_MS)) {
    if (rest < ms || (ms > UNIT_MS.d && rest % ms)) continue;
    found.push(Math.floor(rest / ms) + unit);
    rest %= ms;
  }
  return (seconds < 0 ? "-" : "") + (found.slice(0, parts).join("") || "0s");
}

const formats = new Map<string, Intl.DateTimeFormat>();

/** The API uses the limits of a 64-bit integer and the year 1 for "no time". */
export const isTime = (seconds: number) => seconds > -1e10 && seconds < 1e11;

/** "2026-01-31 23:59:59" in the zone, with milliseconds if `exact` is set and there are any. */
export function formatTime(seconds: number, timeZone: string, exact = false): string {
  if (!isTime(seconds)) return "none";
  if (!formats.has(timeZone)) {
    // The Swedish format is that of ISO 8601.
    formats.set(timeZone, new Intl.DateTimeFormat("sv-SE", { timeZone, dateStyle: "short", timeStyle: "medium" }));
  }
  const date = new Date(Math.round(seconds * 1000));
  return (
    formats.get(timeZone)!.format(date) + (exact && date.getMilliseconds() ? date.toISOString().slice(19, 23) : "")
  );
}

/** Reads Unix seconds or milliseconds, RFC 3339, or a date with an optional time in the zone. */
export function parseTime(input: string, zone: string): number | undefined {
  const text = input.trim();
  if (/^\d{9,13}(\.\d+)?$/.test(text)) return isTime(+text) ? +text : +text / 1000;
  const [, date, time = "00:00", offset] =
    /^(\d{4}-\d\d-\d\d)(?:[ T]([\d:.]+))? ?(Z|[+-]\d\d:?\d\d)?$/.exec(text) ?? [];
  const written = Date.parse(`${date}T${time.replace(/^\d:/, "0$&")}${offset ?? "Z"}`) / 1000;
  // `Date` takes 30 February as a day of March.
  if (!isTime(written) || new Date(date!).toISOString().slice(0, 10) !== date) return undefined;
  if (offset) return written;
  const offsetAt = (t: number) => Date.parse(`${formatTime(t, zone).replace(" ", "T")}Z`) / 1000 - Math.floor(t);
  // The first offset may be that of the other side of a change to or from summer time.
  return written - offsetAt(written - offsetAt(written));
}

/** Rewrites the RFC 3339 times in a message of the node. */
export const localizeTimes = (text: string, zone: string) =>
  text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (time) => formatTime(Date.parse(time) / 1000, zone));
