// /backtest: when an alert would have fired, and how often with other thresholds and durations.

import type { EditorView } from "@codemirror/view";
import { Button } from "@mantine/core";
import { useRef, useState } from "react";
import { get, href } from "../../api/client";
import type { Labels, Rule, Rules } from "../../api/types";
import { useApi, useLoad } from "../../api/useLoad";
import { DataTable, numberColumn } from "../../components/DataTable";
import { Empty, Loaded, Notice } from "../../components/feedback";
import { ApplyInput, Choice, RangeInput, TimeInput } from "../../components/inputs";
import { Card } from "../../components/layout";
import { Badge, Expr, LabelList, Time } from "../../components/values";
import { setParams, useParam, useSearch } from "../../lib/location";
import { formatDuration, formatTime, now, parseDuration, parseTime } from "../../lib/time";
import { formatCount, plural } from "../../lib/units";
import { Editor, setText } from "../../query/Editor";

const FIRINGS_MAX = 500;
const WEEK = 7 * 86_400;

/** A time is null if it is before the range, or after it. */
type Firing = { labels: Labels; activeAt: number | null; firedAt: number | null; resolvedAt: number | null };
type Variant = {
  query: string;
  threshold: number | null;
  for: number;
  keepFiringFor: number;
  firingCount: number;
  alertCount: number;
  firingSeconds: number;
  longestSeconds: number;
  failedEvaluations: number;
  timeline: number[];
  firings: Firing[];
};
type Backtest = { start: number; end: number; step: number; variants: Variant[] };

const ruleParams = (rule?: Rule) => ({
  rule: rule?.name ?? "",
  query: rule?.query ?? "",
  for: rule?.duration ? formatDuration(rule.duration) : "",
  keep: rule?.keepFiringFor ? formatDuration(rule.keepFiringFor) : "",
});

export const backtestLink = (rule: Rule) => href("backtest", ruleParams(rule));

const duration = (seconds: number) => formatDuration(seconds, 2);
const values = (text: string) => text.split(/[\s,]+/).filter(Boolean);

/** A bar for each part of the range in which alerts fired. Its height is their number. */
function Timeline({ of, most }: { of: number[]; most: number }) {
  const bar = (count: number, at: number) => (count ? `M${at} 20v-${6 + (14 * count) / most}h1V20z` : "");
  return (
    <svg className="timeline" viewBox={`0 0 ${of.length} 20`} preserveAspectRatio="none" aria-hidden>
      <path d={of.map(bar).join("")} />
    </svg>
  );
}

function Firings({ variant, start, end }: { variant: Variant; start: number; end: number }) {
  const { firings, firingCount, query } = variant;
  const length = (firing: Firing) => (firing.resolvedAt ?? end) - (firing.firedAt ?? start);
  const graph = (firing: Firing) => {
    const [from, until] = [firing.activeAt ?? start, firing.resolvedAt ?? end];
    const margin = Math.max(600, Math.round((until - from) / 2));
    return href("query", {
      "g0.expr": query,
      "g0.tab": "graph",
      "g0.end_input": formatTime(until + margin, "UTC"),
      "g0.range_input": formatDuration(until - from + 2 * margin),
    });
  };
  const withoutName = ({ alertname: _, ...rest }: Labels) => rest;
  return (
    <Card title={plural(firingCount, "firing")} aside={firingCount > firings.length && `the last ${firings.length}`}>
      <p>
        <Expr text={query} /> <span className="dim">for {formatDuration(variant.for)}</span>
        {variant.keepFiringFor > 0 && <span className="dim">, kept for {formatDuration(variant.keepFiringFor)}</span>}
      </p>
      {variant.failedEvaluations > 0 && (
        <Notice tone="warn">
          {plural(variant.failedEvaluations, "evaluation")} would have failed, because two series got the same labels or
          the group has a lower limit.
        </Notice>
      )}
      {firings.length ? (
        <DataTable<Firing>
          label="Firings"
          rows={firings}
          size={20}
          columns={[
            { title: "Labels", cell: ({ labels }) => <LabelList of={withoutName(labels)} /> },
            {
              title: "Fired",
              sort: ({ firedAt }) => firedAt ?? 0,
              cell: ({ firedAt }) => (firedAt === null ? "before the range" : <Time at={firedAt} />),
            },
            {
              title: "Resolved",
              cell: ({ resolvedAt }) =>
                resolvedAt === null ? <Badge tone="bad">still firing</Badge> : <Time at={resolvedAt} />,
            },
            numberColumn("Duration", length, duration),
            { title: "Expression", cell: (firing) => <a href={graph(firing)}>Graph</a> },
          ]}
        />
      ) : (
        <Empty title="It would not have fired">Try a longer range, another threshold or a shorter duration.</Empty>
      )}
    </Card>
  );
}

function Result({ start, end, step, variants }: Backtest) {
  const [at, setAt] = useState(0);
  const chosen = variants[at] ?? variants[0];
  const most = Math.max(...variants.flatMap(({ timeline }) => timeline));
  const name = (variant: Variant) =>
    [
      variant.threshold !== null && `threshold ${+variant.threshold.toPrecision(12)}`,
      `for ${formatDuration(variant.for)}`,
      variants.some((one) => one.keepFiringFor) && `kept ${formatDuration(variant.keepFiringFor)}`,
    ]
      .filter(Boolean)
      .join(", ");
  const choice = (variant: Variant) => (
    <span className="row">
      <button className="item" aria-pressed={variant === chosen} onClick={() => setAt(variants.indexOf(variant))}>
        {name(variant)}
      </button>
      {variant === variants[0] && variants.length > 1 && <Badge>as given</Badge>}
    </span>
  );
  return (
    <>
      <Card
        title="When it would have fired"
        aside={<span className="dim">evaluated every {formatDuration(step)}</span>}
      >
        <DataTable<Variant>
          label="Variants"
          rows={variants}
          columns={[
            { title: "Variant", width: "40%", cell: choice },
            numberColumn("Firings", (variant) => variant.firingCount),
            numberColumn("Distinct alerts", (variant) => variant.alertCount),
            numberColumn("Time firing", (variant) => variant.firingSeconds, duration),
            numberColumn("Longest", (variant) => variant.longestSeconds, duration),
          ]}
          below={(variant) => <Timeline of={variant.timeline} most={most} />}
        />
        <div className="row dim timeline-axis">
          <Time at={start} />
          {most > 1 && <span>The highest bar is {formatCount(most)} alerts at once</span>}
          <Time at={end} />
        </div>
      </Card>
      <Firings variant={chosen} start={start} end={end} />
    </>
  );
}

type Change = (params: Record<string, string | number>) => void;

function Field({ name, label, hint, change }: { name: string; label: string; hint: string; change: Change }) {
  const [value] = useParam(name);
  const apply = (text: string) => change({ [name]: text });
  return <ApplyInput className="field" label={label} placeholder={hint} value={value} apply={apply} />;
}

export function BacktestPage() {
  const search = useSearch();
  const param = (name: string) => search.get(name) ?? "";
  const [rule, query] = [param("rule"), param("query")];
  const range = parseDuration(param("range")) ?? WEEK;
  const fixedEnd = parseTime(param("end"), "UTC");
  const view = useRef<EditorView>(null);
  const groups = useApi<Rules>("rules", { type: "alert", exclude_alerts: "true" }).value?.data.groups ?? [];
  const rules = groups.flatMap((group) => group.rules);
  const named = rules.filter((one) => one.name === rule);
  // The index tells rules of one name apart once the expression is edited.
  const index = param("rule_index");
  const loaded = (index ? named[+index] : named.find((one) => one.query === query)) ?? named[0];
  const indexOf = (one?: Rule) => (one ? rules.filter(({ name }) => name === one.name).indexOf(one) : "");
  const typed = () => view.current!.state.doc.toString();
  /** Each change runs what the editor shows. */
  const change: Change = (params) => setParams({ query: typed(), rule_index: indexOf(loaded), ...params }, false);
  const choose = (one?: Rule) => {
    setText(view.current!, one?.query ?? "");
    change({ ...ruleParams(one), rule_index: indexOf(one), thresholds: "" });
  };
  const result = useLoad(rule || query ? search.toString() : null, (init) => {
    const end = fixedEnd ?? Math.floor(now());
    // With an expression, an empty field is 0. Otherwise the node takes the value of the rule.
    const unset = query && "0s";
    const params = {
      rule,
      rule_index: index,
      query,
      for: param("for") || unset,
      keep_firing_for: param("keep") || unset,
      "threshold[]": values(param("thresholds")),
      "for[]": values(param("fors")),
      "keep_firing_for[]": values(param("keeps")),
      start: end - range,
      end,
      step: param("step"),
      limit: FIRINGS_MAX,
    };
    return get<Backtest>("backtest", params, init);
  });
  const run = (text: string) => (text === query ? result.reload() : change({}));
  const title = (one: Rule) =>
    rules.some((other) => other !== one && other.name === one.name) ? `${one.name}: ${one.query.slice(-40)}` : one.name;
  return (
    <>
      <Card>
        <div className="row">
          <Choice
            label="Rule"
            value={loaded ? `${rules.indexOf(loaded)}` : ""}
            options={[["", "A new alert"], ...rules.map((one, at): [string, string] => [`${at}`, title(one)])]}
            onChange={(at) => choose(at ? rules[+at] : undefined)}
          />
          <RangeInput value={range} onChange={(range) => change({ range: formatDuration(range) })} />
          <TimeInput label="End" value={fixedEnd} step={range / 2} onChange={(end) => change({ end: end ?? "" })} />
        </div>
        <div className="row">
          <div className="filter">
            <Editor view={view} expr={query} onEdit={() => {}} onRun={run} />
          </div>
          <Button variant="filled" onClick={() => run(typed())}>
            Try
          </Button>
        </div>
        <div className="row">
          <Field change={change} name="for" label="For" hint="0s" />
          <Field change={change} name="keep" label="Keep firing for" hint="0s" />
          <Field change={change} name="step" label="Interval" hint="as configured" />
          <Field change={change} name="thresholds" label="Other thresholds" hint="such as 80, 95" />
          <Field change={change} name="fors" label="Other “for”" hint="such as 0s, 15m" />
          <Field change={change} name="keeps" label="Other “keep firing”" hint="such as 10m" />
        </div>
      </Card>
      {rule || query ? (
        <div className="stack">
          <Loaded from={result}>{(data) => <Result {...data} />}</Loaded>
        </div>
      ) : (
        <Empty title="Try an alert before it wakes somebody" example="rate(http_errors_total[5m]) > 10">
          Choose a rule, or type an expression like this one. Nothing is stored and nobody is notified.
        </Empty>
      )}
    </>
  );
}
