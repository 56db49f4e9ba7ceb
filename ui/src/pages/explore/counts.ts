// Counts series with instant queries: those of the last two hours, which are about those of the head, or the live ones.
// Requests run one after the other, so that this page takes little from other users.

import { get, query, type Answer } from "../../api/client";
import type { Labels, Series } from "../../api/types";
import { stepCount, timeAt, type Grid } from "../../chart/model";
import { escapeRegex, labelName, labelValue, quote, selector } from "../../lib/labels";
import type { AstNode } from "../../query/explain/describe";

const GROUPS_MAX = 2000;
const LABELS_MAX = 50;
export const LINES = 8;

/** `before` is NaN if it is not known. */
export type Count = { labels: Labels; now: number; before: number };

/** The series to count, as matchers, and the times. `isLive` leaves out series that have ended. */
export type Scope = { matchers: string[]; grid: Grid; isLive: boolean };

/** Counting a metric is no use of it. */
export const scopeSelector = ({ matchers }: Scope, ...more: string[]) =>
  selector({}, [...(matchers.length ? matchers : ['__name__!=""']), ...more, '__ignore_usage__=""']);

const counted = (scope: Scope, ...more: string[]) =>
  scope.isLive ? scopeSelector(scope, ...more) : `last_over_time(${scopeSelector(scope, ...more)}[2h])`;

export async function parseMatchers(match: string, init: RequestInit): Promise<string[]> {
  if (!match) return [];
  const { data } = await get<AstNode>("parse_query", { query: match }, init);
  if (data.type !== "vectorSelector")
    throw new Error('This is not a selector. Write a metric name, or matchers such as {job="node"}.');
  return data.matchers.map(({ name, type, value }) => labelName(name) + type + quote(value));
}

/** The results of `expr` at the end and at the start, largest first. */
async function compare(expr: string, { start, end }: Grid, init: RequestInit): Promise<Answer<Count[]>> {
  const now = await query({ query: expr, time: end }, init);
  const before = await query({ query: expr, time: start }, init);
  const absent = ({ series }: typeof now) => (series.length < GROUPS_MAX ? 0 : NaN);
  const counts = new Map<string, Count>();
  for (const [field, { series }] of [
    ["now", now],
    ["before", before],
  ] as const) {
    for (const { metric: labels, value } of series) {
      const count = counts.get(selector(labels)) ?? { labels, now: absent(now), before: absent(before) };
      counts.set(selector(labels), { ...count, [field]: +value![1] });
    }
  }
  const infos = Number.isNaN(absent(now)) ? [`Only the ${GROUPS_MAX} largest are listed.`] : [];
  return {
    data: [...counts.values()].sort((a, b) => (b.now || 0) - (a.now || 0)),
    warnings: [...now.warnings, ...before.warnings],
    infos,
  };
}

export function countSeries(scope: Scope, by: string[], init: RequestInit) {
  return compare(`topk(${GROUPS_MAX}, count by (${by.map(labelName)}) (${counted(scope)}))`, scope.grid, init);
}

/** The number of values of each label. */
export async function countValues(scope: Scope, names: string[], init: RequestInit): Promise<Answer<Count[]>> {
  const [data, warnings]: [Count[], string[]] = [[], []];
  for (const name of names.slice(0, LABELS_MAX)) {
    const one = await compare(
      `count(count by (${labelName(name)}) (${counted(scope, `${labelName(name)}!=""`)}))`,
      scope.grid,
      init,
    );
    data.push(...one.data.map((count) => ({ ...count, labels: { name } })));
    warnings.push(...one.warnings!);
  }
  const infos = names.length > LABELS_MAX ? [`Only the first ${LABELS_MAX} labels are counted. Choose a metric.`] : [];
  return { data: data.sort((a, b) => b.now - a.now), warnings, infos };
}

/** The counts of some values of a label at each time of the grid. */
export async function countHistory(
  scope: Scope,
  by: string,
  counts: Count[],
  init: RequestInit,
): Promise<Answer<Series[]>> {
  const values = counts.map(({ labels }) => labelValue(labels, by));
  const expr = `count by (${labelName(by)}) (${counted(scope, `${labelName(by)}=~${quote(values.map(escapeRegex).join("|"))}`)})`;
  const data = counts.map(({ labels }): Series => ({ metric: labels, values: [] }));
  const warnings = [];
  for (let i = 0; i < stepCount(scope.grid); i++) {
    const time = timeAt(scope.grid, i);
    const answer = await query({ query: expr, time }, init);
    warnings.push(...answer.warnings);
    values.forEach((value, n) =>
      data[n].values!.push(answer.series.find((one) => labelValue(one.metric, by) === value)?.value ?? [time, "0"]),
    );
  }
  return { data, warnings };
}
