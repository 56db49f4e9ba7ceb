// The state of the query page in its address. Parameters are those of Prometheus 3; those of Prometheus 2 and Thanos are
// read too. Times in links are UTC.

import { href, type Params } from "../api/client";
import type { Grid } from "../chart/model";
import { formatDuration, formatTime, parseDuration, parseTime } from "../lib/time";
import { UNITS } from "../lib/units";

export const PANELS_MAX = 50;
/** Points per series at each automatic resolution, as in Prometheus. */
const POINTS = { low: 100, medium: 250, high: 750 };

const oneOf = <T extends string>(value: string, allowed: readonly T[]) => allowed.find((one) => one === value);

/** Thanos writes the chosen stores as a JSON list of objects with their names. */
function readStores(json: string): string[] {
  try {
    return JSON.parse(json).map((store: { name: string }) => `${store.name}`);
  } catch {
    return [];
  }
}

function readPanel(search: URLSearchParams, prefix: string) {
  const get = (name: string) => search.get(prefix + name) ?? "";
  const tab = oneOf(get("tab"), ["table", "graph", "explain"]) ?? (get("tab") === "0" ? "graph" : "table");
  const [end, moment] = [get("end_input"), get("moment_input")];
  return {
    expr: get("expr"),
    tab,
    tree: get("show_tree") === "1",
    range: parseDuration(get("range_input")) ?? 3600,
    /** Undefined means now. */
    end: parseTime(tab === "graph" ? end || moment : moment || end, "UTC"),
    density: oneOf(get("res_density"), ["low", "high"]) ?? ("medium" as keyof typeof POINTS),
    step: get("res_type") === "auto" ? undefined : parseDuration(get("res_step") || get("step_input")),
    mode: oneOf<string>(get("display_mode"), ["stacked", "heatmap"]) ?? (get("stacked") === "1" ? "stacked" : "lines"),
    yMin: get("y_axis_min") && Number.isFinite(+get("y_axis_min")) ? +get("y_axis_min") : undefined,
    exemplars: get("show_exemplars") === "1",
    unit: oneOf(get("unit"), UNITS),
    /** How many seconds earlier the time to compare with is. */
    compare: parseDuration(get("compare")),
    refresh: parseDuration(get("refresh")),
    filter: get("filter"),
    /** The series chosen in the legend; none means all. */
    selected: search.getAll(`${prefix}series`),
    dedup: get("deduplicate") !== "0",
    partial: oneOf<string>(get("partial_response"), ["0", "1"]) ?? "",
    resolution: get("max_source_resolution"),
    stores: readStores(get("store_matches")),
  };
}

export type Panel = ReturnType<typeof readPanel>;
export type PanelProps = { panel: Panel; change: (changes: Partial<Panel>) => void };
export const NEW_PANEL = readPanel(new URLSearchParams(), "");

export function readPanels(search: URLSearchParams): Panel[] {
  const numbers = new Set([...search.keys()].flatMap((key) => /^g(\d+)\./.exec(key)?.[1] ?? []));
  const panels = [...numbers]
    .sort((a, b) => +a - +b)
    .slice(0, PANELS_MAX)
    .map((n) => readPanel(search, `g${n}.`));
  return panels.length ? panels : [NEW_PANEL];
}

function writePanel(p: Panel): Params {
  return {
    expr: p.expr,
    tab: p.tab,
    show_tree: p.tree ? 1 : "",
    range_input: formatDuration(p.range),
    end_input: p.end === undefined ? "" : formatTime(p.end, "UTC", true),
    res_type: p.step ? "custom" : p.density === "medium" ? "" : "auto",
    res_density: p.step || p.density === "medium" ? "" : p.density,
    res_step: p.step,
    display_mode: p.mode === "lines" ? "" : p.mode,
    y_axis_min: p.yMin,
    show_exemplars: p.exemplars ? 1 : "",
    unit: p.unit,
    compare: p.compare && formatDuration(p.compare),
    refresh: p.refresh && formatDuration(p.refresh),
    filter: p.filter,
    series: p.selected,
    deduplicate: p.dedup ? "" : 0,
    partial_response: p.partial,
    max_source_resolution: p.resolution,
    store_matches: p.stores.length ? JSON.stringify(p.stores.map((name) => ({ name }))) : "",
  };
}

export function panelsLink(panels: Panel[]): string {
  const pairs = panels.flatMap((panel, i) =>
    Object.entries(writePanel(panel)).map(([name, value]) => [`g${i}.${name}`, value]),
  );
  return href("query", Object.fromEntries(pairs));
}

export function gridOf(panel: Panel, end: number): Grid {
  return {
    start: end - panel.range,
    end,
    step: panel.step ?? Math.max(1, Math.floor(panel.range / POINTS[panel.density])),
  };
}

/** The parameters of the panel's query if it ends at `time`. */
export function queryParams(panel: Panel, time: number): Params {
  return {
    query: panel.expr,
    ...(panel.tab === "graph" ? gridOf(panel, time) : { time }),
    dedup: panel.dedup ? "" : "false",
    partial_response: panel.partial && `${panel.partial === "1"}`,
    max_source_resolution: panel.resolution,
    "storeMatch[]": panel.stores.map((name) => `{__address__=${JSON.stringify(name)}}`),
  };
}
