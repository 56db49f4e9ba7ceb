// /rules: all rule groups, which node evaluates them, and how their last evaluation went. Rules that
// fail or match no series are repeated above the groups, which keep the order of evaluation.

import type { Rule, RuleGroup, Rules } from "../../api/types";
import { REFRESH_MS, useApi } from "../../api/useLoad";
import { Paged } from "../../components/DataTable";
import { Loaded } from "../../components/feedback";
import { Disclosure, Hint } from "../../components/layout";
import { Badge, State, Time } from "../../components/values";
import { formatDuration } from "../../lib/time";
import { formatSeconds, plural } from "../../lib/units";
import { useFolding } from "../useFolding";
import { useListFilter } from "../useListFilter";
import { LoadErrors, NoRules, RuleDefinition, ruleText, useClusterRules, type ClusterRules } from "./RuleDefinition";
import { noSeriesTitle, useNoSeries } from "./useNoSeries";

/** So many rules are shown without a click. */
const OPEN_MAX = 50;

/** `group` is for a rule that is shown outside of its group. */
type Entry = { rule: Rule; empty: string[]; isUnchecked: boolean; group?: string };
const fails = ({ rule }: Entry) => rule.health === "err";
const isUnmatched = ({ empty }: Entry) => empty.length > 0;

function RuleHealth({ rule, empty, isUnchecked }: Entry) {
  if (empty.length) return <Badge tone="warn">no series</Badge>;
  if (!isUnchecked) return <State of={rule.health} />;
  return (
    <span title="The rule is evaluated without errors. It was not checked whether its selectors match any series.">
      <Badge>not checked</Badge>
    </span>
  );
}

function RuleRow(entry: Entry) {
  const { rule, empty, group } = entry;
  return (
    <Disclosure
      className="fold"
      title={
        <>
          <Badge>{rule.type === "alerting" ? "alert" : "record"}</Badge>
          <code>{rule.name}</code>
          <Hint>{rule.lastError || empty[0]}</Hint>
          {["firing", "pending"].includes(rule.state!) && <State of={rule.state!} />}
          <span className="dim">{group ?? formatSeconds(rule.evaluationTime)}</span>
          <RuleHealth {...entry} />
        </>
      }
    >
      <RuleDefinition rule={rule} empty={empty} />
    </Disclosure>
  );
}

function RuleRows({ entries, size }: { entries: Entry[]; size?: number }) {
  return (
    <Paged items={entries} size={size}>
      {(page) => (
        <div>
          {page.map((entry, i) => (
            <RuleRow key={`${entry.rule.name} ${i}`} {...entry} />
          ))}
        </div>
      )}
    </Paged>
  );
}

function Problems({ title, entries }: { title: (count: number) => string; entries: Entry[] }) {
  return (
    entries.length > 0 && (
      <Disclosure className="card" open title={<h2>{title(entries.length)}</h2>}>
        <RuleRows entries={entries} size={10} />
      </Disclosure>
    )
  );
}

type GroupProps = { group: RuleGroup; entries: Entry[]; cluster?: ClusterRules; open: boolean };

function Group({
  group: { name, file, interval, lastEvaluation, evaluationTime },
  entries,
  cluster,
  open,
}: GroupProps) {
  const owner = cluster?.groups.find((one) => one.name === name && one.file === file);
  return (
    <Disclosure
      className="fold"
      open={open}
      title={
        <>
          <h2>{name}</h2>
          <Hint>{plural(entries.length, "rule")}</Hint>
          <State of="err" count={entries.filter(fails).length} />
          {!!owner?.missedEvaluations && (
            <Badge tone="warn">{plural(owner.missedEvaluations, "missed evaluation")}</Badge>
          )}
          {owner?.node && <span className="dim">evaluated by {owner.node}</span>}
        </>
      }
    >
      <p className="dim">
        {file} · every {formatDuration(interval)} · last run <Time ago at={lastEvaluation} /> · took{" "}
        {formatSeconds(evaluationTime)}
      </p>
      {entries.length > 0 && <RuleRows entries={entries} />}
    </Disclosure>
  );
}

function GroupList({ groups, cluster }: Rules & { cluster?: ClusterRules }) {
  const filter = useListFilter("health", { ok: "OK", err: "Failing", unknown: "Unknown" });
  const noSeries = useNoSeries(groups);
  const entriesOf = ({ name, file, rules }: RuleGroup) =>
    rules
      .filter(
        (rule) => filter.allows(rule.health) && filter.matches(rule.labels ?? {}, `${ruleText(rule)} ${name} ${file}`),
      )
      .map((rule) => ({ rule, empty: noSeries.of(rule), isUnchecked: noSeries.isUnchecked(rule) }));
  const found = groups
    .map((group) => ({ group, entries: entriesOf(group) }))
    .filter(({ entries }) => entries.length || !filter.isActive);
  const all = found.flatMap(({ group, entries }) => entries.map((entry) => ({ ...entry, group: group.name })));
  const folding = useFolding(found.length === 1 || all.length <= OPEN_MAX);
  if (!groups.length) return <NoRules title="No rules" />;
  return (
    <>
      <div className="row">
        {filter.controls(groups.flatMap((group) => group.rules.map((rule) => rule.health)))}
        {folding.controls}
      </div>
      {!filter.isActive && (
        <>
          <Problems title={(count) => plural(count, "failing rule")} entries={all.filter(fails)} />
          <Problems title={noSeriesTitle} entries={all.filter(isUnmatched)} />
        </>
      )}
      <Paged items={found}>
        {(shown) => (
          <div className="card folds" key={folding.key}>
            {shown.map((one) => (
              <Group key={`${one.group.file} ${one.group.name}`} {...one} cluster={cluster} open={folding.open} />
            ))}
          </div>
        )}
      </Paged>
      {noSeries.failure}
    </>
  );
}

export function RulesPage() {
  const rules = useApi<Rules>("rules", { exclude_alerts: "true" }, REFRESH_MS);
  const cluster = useClusterRules();
  return (
    <>
      <LoadErrors of={cluster} />
      <Loaded from={rules}>{({ groups }) => <GroupList groups={groups} cluster={cluster} />}</Loaded>
    </>
  );
}
