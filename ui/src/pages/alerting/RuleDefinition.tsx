// A rule as its file defines it, and what else the pages of alerts and rules share.

import type { Labels, Rule } from "../../api/types";
import { REFRESH_MS, useApi } from "../../api/useLoad";
import { Empty, Notice } from "../../components/feedback";
import { Properties } from "../../components/layout";
import { Expr, ExternalLink, LabelList } from "../../components/values";
import { groupBy, queryLink, selector } from "../../lib/labels";
import { formatDuration } from "../../lib/time";
import { backtestLink } from "./BacktestPage";

const EXAMPLE = `groups:
  - name: targets
    rules:
      - alert: TargetDown
        expr: up == 0
        for: 5m`;

export function NoRules({ title }: { title: string }) {
  return (
    <Empty title={title} example={EXAMPLE}>
      Write a file like this, name it under <code>rule_files</code> in the configuration, and reload.
    </Empty>
  );
}

export type ClusterRules = {
  groups: { file: string; name: string; node: string; missedEvaluations: number }[];
  loadErrors: { node: string; error: string }[];
};

export const useClusterRules = () => useApi<ClusterRules>("cluster/rules", {}, REFRESH_MS).value?.data;

export function LoadErrors({ of }: { of?: ClusterRules }) {
  return [...groupBy(of?.loadErrors ?? [], (one) => one.error)].map(([error, nodes]) => (
    <Notice
      key={error}
      tone="bad"
      title={`Rule files could not be loaded on ${nodes.map((one) => one.node).join(", ")}`}
    >
      <pre>{error}</pre>Rules that were loaded before keep running. Correct the file and reload.
    </Notice>
  ));
}

/** What the pages show of a rule beside its labels, for their filters. */
export const ruleText = ({ name, query, lastError, lastWarning, annotations = {} }: Rule) =>
  [name, query, lastError, lastWarning, ...Object.values(annotations)].join(" ");

export function Annotations({ of = {} }: { of?: Labels }) {
  return Object.entries(of).map(([name, text]) => (
    <p key={name} className="annotation">
      <span className="dim">{name}: </span>
      <ExternalLink to={text} />
    </p>
  ));
}

/** `empty` has the selectors for want of which the rule has no result. */
export function RuleDefinition({ rule, empty }: { rule: Rule; empty: string[] }) {
  const output = selector(
    rule.type === "alerting" ? { __name__: "ALERTS", alertname: rule.name } : { __name__: rule.name },
  );
  return (
    <>
      {rule.lastError && (
        <Notice tone="bad" title="The last evaluation failed">
          {rule.lastError}
        </Notice>
      )}
      {rule.lastWarning && (
        <Notice tone="warn" title="The last evaluation may have lacked data">
          {rule.lastWarning}
        </Notice>
      )}
      {empty.length > 0 && (
        <Notice tone="warn" title="The rule has no result, because no series of the last hour matches">
          {empty.map((text) => (
            <code key={text}>{text}</code>
          ))}
          <a href={queryLink(rule.query, "explain")}>Explain the expression</a>
        </Notice>
      )}
      <Properties
        of={{
          Expression: <Expr text={rule.query} />,
          For: !!rule.duration && formatDuration(rule.duration),
          "Keeps firing for": !!rule.keepFiringFor && formatDuration(rule.keepFiringFor),
          Labels: Object.keys(rule.labels ?? {}).length > 0 && <LabelList of={rule.labels} />,
          Annotations: Object.keys(rule.annotations ?? {}).length > 0 && <Annotations of={rule.annotations} />,
          Graph: (
            <span className="row">
              <a href={queryLink(rule.query)}>Expression</a>·
              <a href={queryLink(output)}>{rule.type === "alerting" ? "Past alerts" : "Recorded series"}</a>
            </span>
          ),
          Backtest: rule.type === "alerting" && <a href={backtestLink(rule)}>Try it on the past</a>,
        }}
      />
    </>
  );
}
