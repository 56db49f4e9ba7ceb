// Finds the rules that match no series. They would look like quiet ones.

import { useMemo } from "react";
import { get } from "../../api/client";
import type { Rule, RuleGroup } from "../../api/types";
import { useLoad } from "../../api/useLoad";
import { groupBy } from "../../lib/labels";
import { now } from "../../lib/time";
import { plural } from "../../lib/units";
import { emptySelectors, WINDOW, type Selector } from "./selectors";

const RECHECK_MS = 300_000;
const SELECTORS_PER_REQUEST = 200;
const SELECTORS_PER_METRIC = 100;
/** With these, rules read another server than this page does. */
const REMOTE_FLAGS = ["query", "query.sd-files", "query.config", "query.config-file"];

/** For each selector that was checked, whether it is empty. The selectors of one request have different metric names,
 * so the names in its answer tell which have series. */
async function findEmpty(selectors: Selector[], init: RequestInit): Promise<Map<string, boolean>> {
  const empty = new Map<string, boolean>();
  // Tenants may not read the flags.
  const flags = await get<Record<string, string>>("status/flags", { view: "changed" }, init).catch(() => undefined);
  if (REMOTE_FLAGS.some((name) => flags?.data[name])) return empty;
  const byMetric = [...groupBy(selectors, (one) => one.metric).values()];
  for (let i = 0; i < SELECTORS_PER_METRIC; i++) {
    const round = byMetric.flatMap((own) => own[i] ?? []);
    while (round.length) {
      const asked = round.splice(0, SELECTORS_PER_REQUEST);
      const params = { "match[]": asked.map((one) => one.text), start: now() - WINDOW };
      const { data, warnings } = await get<string[]>("label/__name__/values", params, init);
      if (warnings?.length) throw new Error(warnings[0]);
      asked.forEach((one) => empty.set(one.text, !data.includes(one.metric)));
    }
  }
  return empty;
}

export const noSeriesTitle = (count: number) =>
  `${plural(count, "rule")} ${count === 1 ? "matches" : "match"} no series`;

/** `of` gives the selectors for want of which a rule has no result. `failure` says why that is not known. */
export function useNoSeries(groups: RuleGroup[]) {
  const evaluated = groups.flatMap((group) => group.rules).filter((rule) => rule.health !== "unknown");
  const queries = [...new Set(evaluated.map((rule) => rule.query))].sort();
  const selectors = useMemo(() => {
    const all = queries.flatMap((query) => emptySelectors(query, () => true));
    return [...new Map(all.map((one) => [one.text, one])).values()];
  }, [queries.join("\n")]);
  const { value, error } = useLoad(
    selectors.length ? selectors : null,
    (init) => findEmpty(selectors, init),
    RECHECK_MS,
  );
  const byQuery = useMemo(() => {
    const check = (query: string) => {
      let isChecked = true;
      const isEmpty = ({ text }: Selector) => {
        isChecked &&= !!value?.has(text);
        return !!value?.get(text);
      };
      const empty = emptySelectors(query, isEmpty, () => (isChecked = false));
      return { empty: [...new Set(empty.map((one) => one.text))], isChecked };
    };
    return new Map(queries.map((query) => [query, check(query)]));
  }, [selectors, value]);
  const isQuiet = (rule: Rule) => rule.health === "ok" && !["firing", "pending"].includes(rule.state!);
  return {
    of: (rule: Rule) => (isQuiet(rule) && byQuery.get(rule.query)?.empty) || [],
    isUnchecked: (rule: Rule) => isQuiet(rule) && !byQuery.get(rule.query)?.isChecked,
    failure: error && <p className="dim">Could not check which rules match no series: {error.message}</p>,
  };
}
