// Runs the query of a panel, with the comparison and the exemplars if they are switched on.

import { get, query, type Params, type QueryAnswer } from "../api/client";
import type { Exemplar, Labels, Series } from "../api/types";
import { useLoad } from "../api/useLoad";
import type { Grid } from "../chart/model";
import { formatDuration, now } from "../lib/time";
import { formatCount } from "../lib/units";
import { gridOf, queryParams, type Panel } from "./panelState";

/** More would take gigabytes in the browser. */
const GRAPH_SERIES_MAX = 10_000;
const TABLE_SERIES_MAX = 200_000;

export type SeriesExemplar = Exemplar & { series: Labels };

/** `panel` is the state for which the query ran. */
export type Result = QueryAnswer & {
  panel: Panel;
  params: Params;
  grid: Grid;
  earlier: Series[];
  exemplars: SeriesExemplar[];
};

async function loadExemplars(expr: string, { start, end }: Grid, init: RequestInit): Promise<SeriesExemplar[]> {
  const { data } = await get<{ seriesLabels: Labels; exemplars: Exemplar[] }[]>(
    "query_exemplars",
    { query: expr, start, end },
    init,
  );
  return data.flatMap(({ seriesLabels, exemplars }) => exemplars.map((one) => ({ ...one, series: seriesLabels })));
}

async function load(panel: Panel, init: RequestInit): Promise<Result> {
  const isGraph = panel.tab === "graph";
  const time = panel.end ?? (isGraph ? Math.floor(now()) : now());
  const [params, grid] = [queryParams(panel, time), gridOf(panel, time)];
  const limit = isGraph ? GRAPH_SERIES_MAX : TABLE_SERIES_MAX;
  const warnings: string[] = [];
  const optional = <T>(what: string, part: Promise<T>) =>
    part.catch((error) => void warnings.push(`${what}: ${error.message}`));
  const ago = `${formatDuration(panel.compare ?? 0)} earlier`;
  const [answer, earlier, exemplars] = await Promise.all([
    query({ ...params, limit, stats: "all" }, init),
    panel.compare ? optional(ago, query({ ...queryParams(panel, time - panel.compare), limit }, init)) : undefined,
    isGraph && panel.exemplars ? optional("Exemplars", loadExemplars(panel.expr, grid, init)) : undefined,
  ]);
  answer.warnings.push(...warnings, ...(earlier?.warnings ?? []).map((text) => `${ago}: ${text}`));
  if (answer.series.length === limit)
    answer.infos.push(`At most ${formatCount(limit)} series are shown. Add matchers or aggregate.`);
  if (earlier?.series.length === 0)
    answer.infos.push(`There is no data ${ago}. Choose another time to compare with under Options.`);
  if (exemplars?.length === 0) answer.infos.push("These series have no exemplars in this range.");
  return { ...answer, panel, params, grid, earlier: earlier?.series ?? [], exemplars: exemplars ?? [] };
}

export function useResult(panel: Panel) {
  const runs = panel.expr.trim() && panel.tab !== "explain";
  const key = runs ? [queryParams(panel, 0), panel.end, panel.compare, panel.exemplars] : null;
  const refreshMs = panel.refresh && panel.end === undefined ? Math.min(86_400, Math.max(1, panel.refresh)) * 1000 : 0;
  return useLoad(key, (init) => load(panel, init), refreshMs);
}
