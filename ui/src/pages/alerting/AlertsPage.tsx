// /alerts: alerting rules with their alerts. Rules that fail come first, then firing ones; inactive ones are folded.

import { Button } from "@mantine/core";
import { useState } from "react";
import type { Alert, Labels, Rule, Rules } from "../../api/types";
import { REFRESH_MS, useApi } from "../../api/useLoad";
import { DataTable, Paged } from "../../components/DataTable";
import { Loaded, Notice } from "../../components/feedback";
import { Disclosure } from "../../components/layout";
import { LabelList, State, Time } from "../../components/values";
import { selector } from "../../lib/labels";
import { formatValue, parseValue, plural } from "../../lib/units";
import { useListFilter } from "../useListFilter";
import { Annotations, LoadErrors, NoRules, RuleDefinition, useClusterRules } from "./RuleDefinition";
import { SilenceDialog } from "./SilenceDialog";

const STATES = { firing: "Firing", pending: "Pending", inactive: "Inactive", unknown: "Unknown" };
type OnSilence = { onSilence: (labels: Labels) => void };

function AlertTable({ alerts, onSilence }: { alerts: Alert[] } & OnSilence) {
  return (
    <DataTable
      label="Alerts"
      rows={alerts}
      size={10}
      rowKey={(alert) => selector(alert.labels)}
      columns={[
        {
          title: "Alert",
          width: "60%",
          cell: ({ labels: { alertname, ...labels }, annotations }) => (
            <>
              <LabelList of={labels} />
              <Annotations of={annotations} />
            </>
          ),
        },
        {
          title: "State",
          sort: (alert) => alert.state,
          cell: (alert) => (
            <>
              <State of={alert.state} />
              {alert.keepFiringSince && (
                <p className="dim">
                  condition ended <Time ago at={alert.keepFiringSince} />
                </p>
              )}
            </>
          ),
        },
        {
          title: "Began",
          sort: (alert) => Date.parse(alert.activeAt),
          cell: (alert) => <Time ago at={alert.activeAt} />,
        },
        {
          title: "Value",
          numeric: true,
          sort: (alert) => parseValue(alert.value),
          cell: (alert) => formatValue(parseValue(alert.value), "number"),
        },
        {
          title: "Action",
          numeric: true,
          cell: (alert) => <Button onClick={() => onSilence(alert.labels)}>Silence</Button>,
        },
      ]}
    />
  );
}

function RuleCard({
  group,
  rule,
  alerts,
  onSilence,
}: { group: Rules["groups"][number]; rule: Rule; alerts: Alert[] } & OnSilence) {
  const fails = rule.health === "err";
  return (
    <Disclosure
      className="card"
      open={fails || alerts.length > 0}
      title={
        <>
          <h2>{rule.name}</h2>
          <span className="dim grow" title={group.file}>
            {group.name}
          </span>
          {fails && <State of="err" />}
          {["firing", "pending"].map((state) => (
            <State key={state} of={state} count={alerts.filter((alert) => alert.state === state).length} />
          ))}
          {!alerts.length && !fails && <State of={rule.state!} />}
        </>
      }
    >
      {alerts.length > 0 && <AlertTable alerts={alerts} onSilence={onSilence} />}
      <Disclosure title="Rule" open={fails || !alerts.length}>
        <RuleDefinition rule={rule} />
      </Disclosure>
    </Disclosure>
  );
}

function AlertList({ groups, onSilence }: Rules & OnSilence) {
  const filter = useListFilter("state", STATES);
  const all = groups.flatMap((group) =>
    group.rules.map((rule, i) => {
      const text = `${group.name} ${group.file}`;
      const alerts = (rule.alerts ?? []).filter(
        (alert) => filter.allows(alert.state) && filter.matches(alert.labels, text),
      );
      const isShown =
        alerts.length > 0 ||
        (filter.allows(rule.state) && filter.matches({ ...rule.labels, alertname: rule.name }, text));
      const rank = rule.health === "err" ? -1 : Object.keys(STATES).indexOf(rule.state!);
      return { key: `${text} ${i}`, group, rule, alerts, isShown, rank };
    }),
  );
  if (!all.length) return <NoRules title="No alerting rules" />;
  const shown = all.filter((one) => one.isShown).sort((a, b) => a.rank - b.rank);
  const isFolded = ({ rule }: (typeof all)[number]) =>
    !filter.isActive && rule.state === "inactive" && rule.health !== "err";
  const [folded, open] = [shown.filter(isFolded), shown.filter((one) => !isFolded(one))];
  const cards = (items: typeof all) => (
    <Paged items={items}>
      {(page) => page.map(({ key, ...one }) => <RuleCard key={key} {...one} onSilence={onSilence} />)}
    </Paged>
  );
  return (
    <>
      <div className="row">{filter.controls(all.map(({ rule }) => rule.state))}</div>
      {open.length || filter.isActive ? cards(open) : <Notice tone="good">No alert is firing or pending.</Notice>}
      {folded.length > 0 && <Disclosure title={plural(folded.length, "inactive rule")}>{cards(folded)}</Disclosure>}
    </>
  );
}

export function AlertsPage() {
  const rules = useApi<Rules>("rules", { type: "alert" }, REFRESH_MS);
  const [silenced, setSilenced] = useState<Labels>();
  return (
    <>
      <LoadErrors of={useClusterRules()} />
      <Loaded from={rules}>{({ groups }) => <AlertList groups={groups} onSilence={setSilenced} />}</Loaded>
      {silenced && <SilenceDialog labels={silenced} onClose={() => setSilenced(undefined)} />}
    </>
  );
}
