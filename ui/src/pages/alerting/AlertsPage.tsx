// /alerts: alerting rules with their alerts. Rules that fail or match no series come first, then firing ones.

import { Button } from "@mantine/core";
import { useState, type ReactNode } from "react";
import type { Alert, Labels, Rule, RuleGroup, Rules } from "../../api/types";
import { REFRESH_MS, useApi } from "../../api/useLoad";
import { DataTable, Paged } from "../../components/DataTable";
import { Loaded, Notes, Notice } from "../../components/feedback";
import { Disclosure, Hint } from "../../components/layout";
import { Badge, LabelList, State, Time } from "../../components/values";
import { selector } from "../../lib/labels";
import { formatValue, parseValue, plural } from "../../lib/units";
import { useFolding } from "../useFolding";
import { useListFilter } from "../useListFilter";
import { Annotations, LoadErrors, NoRules, RuleDefinition, ruleText, useClusterRules } from "./RuleDefinition";
import { SilenceDialog } from "./SilenceDialog";
import { noSeriesTitle, useNoSeries } from "./useNoSeries";

const STATES = { firing: "Firing", pending: "Pending", inactive: "Inactive", unknown: "Unknown" };
/** So many rules and alerts are shown without a click. */
const OPEN_MAX = 5;
type Silence = { labels: Labels; endsAt: string };
type OnSilence = { onSilence: (labels: Labels) => void; silenceOf: (alert: Alert) => Silence | undefined };

function Silenced({ by }: { by?: Silence }) {
  return (
    by && (
      <p>
        <Badge>silenced</Badge>{" "}
        <span className="dim">
          until <Time at={by.endsAt} />
        </span>
      </p>
    )
  );
}

function AlertTable({ alerts, onSilence, silenceOf }: { alerts: Alert[] } & OnSilence) {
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
              <Silenced by={silenceOf(alert)} />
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

type Entry = { group: RuleGroup; rule: Rule; alerts: Alert[]; empty: string[] };

function RuleRow({ group, rule, alerts, empty, open, ...silences }: Entry & OnSilence & { open: boolean }) {
  const silenced = alerts.filter(silences.silenceOf).length;
  const fails = rule.health === "err";
  return (
    <Disclosure
      className="fold"
      open={open}
      title={
        <>
          <h2>{rule.name}</h2>
          <Hint>{rule.lastError || empty[0] || alerts[0]?.annotations.summary}</Hint>
          <span className="dim" title={group.file}>
            {group.name}
          </span>
          {fails && <State of="err" />}
          {["firing", "pending"].map((state) => (
            <State key={state} of={state} count={alerts.filter((alert) => alert.state === state).length} />
          ))}
          {silenced > 0 && <Badge>{silenced} silenced</Badge>}
          {empty.length > 0 ? (
            <Badge tone="warn">no series</Badge>
          ) : (
            !alerts.length && !fails && <State of={rule.state!} />
          )}
        </>
      }
    >
      {alerts.length > 0 && <AlertTable alerts={alerts} {...silences} />}
      <Disclosure title="Rule" open={fails || !alerts.length}>
        <RuleDefinition rule={rule} empty={empty} />
      </Disclosure>
    </Disclosure>
  );
}

function AlertList({ groups, ...silences }: Rules & OnSilence) {
  const filter = useListFilter("state", STATES);
  const noSeries = useNoSeries(groups);
  const all = groups.flatMap((group) =>
    group.rules.map((rule, i) => {
      const text = `${group.name} ${group.file}`;
      const alerts = (rule.alerts ?? []).filter(
        (alert) =>
          filter.allows(alert.state) &&
          filter.matches(
            alert.labels,
            `${text} ${Object.values(alert.annotations)} ${silences.silenceOf(alert) ? "silenced" : ""}`,
          ),
      );
      const isShown =
        alerts.length > 0 ||
        (filter.allows(rule.state) &&
          filter.matches({ ...rule.labels, alertname: rule.name }, `${text} ${ruleText(rule)}`));
      const empty = noSeries.of(rule);
      const rank = rule.health === "err" ? -2 : empty.length ? -1 : Object.keys(STATES).indexOf(rule.state!);
      return { key: `${text} ${i}`, group, rule, alerts, empty, isShown, rank };
    }),
  );
  const shown = all.filter((one) => one.isShown).sort((a, b) => a.rank - b.rank);
  const isQuiet = ({ rule }: Entry) => !filter.isActive && rule.state === "inactive" && rule.health !== "err";
  const [quiet, listed] = [shown.filter(isQuiet), shown.filter((one) => !isQuiet(one))];
  const [unmatched, inactive] = [quiet.filter((one) => one.empty.length), quiet.filter((one) => !one.empty.length)];
  const rowCount = listed.reduce((sum, one) => sum + (one.alerts.length || 1), 0);
  const folding = useFolding(listed.length === 1 || rowCount <= OPEN_MAX);
  if (!all.length) return <NoRules title="No alerting rules" />;
  const rows = (items: typeof all, open: boolean) => (
    <Paged items={items}>
      {(page) => (
        <div className="card folds" key={folding.key}>
          {page.map(({ key, ...one }) => (
            <RuleRow key={key} {...one} open={open} {...silences} />
          ))}
        </div>
      )}
    </Paged>
  );
  const section = (title: ReactNode, items: typeof all) =>
    items.length > 0 && (
      <Disclosure key={`${items === inactive} ${folding.key}`} open={folding.isExpanded} title={title}>
        {rows(items, folding.isExpanded)}
      </Disclosure>
    );
  return (
    <>
      <div className="row">
        {filter.controls(all.map(({ rule }) => rule.state))}
        {folding.controls}
      </div>
      {section(<Badge tone="warn">{noSeriesTitle(unmatched.length)}</Badge>, unmatched)}
      {listed.length || filter.isActive ? (
        rows(listed, folding.open)
      ) : (
        <Notice tone="good">No alert is firing or pending.</Notice>
      )}
      {section(plural(inactive.length, "inactive rule"), inactive)}
      {noSeries.failure}
    </>
  );
}

export function AlertsPage() {
  const rules = useApi<Rules>("rules", { type: "alert" }, REFRESH_MS);
  const [chosen, setChosen] = useState<Labels>();
  const hasAlerts = rules.value?.data.groups.some((group) => group.rules.some((rule) => rule.alerts?.length));
  const silences = useApi<Silence[]>(hasAlerts ? "alertmanagers/silenced" : null, {}, REFRESH_MS);
  const byAlert = new Map(silences.error ? [] : silences.value?.data.map((one) => [selector(one.labels), one]));
  const close = () => {
    setChosen(undefined);
    silences.reload();
  };
  return (
    <>
      <LoadErrors of={useClusterRules()} />
      <Notes {...silences.value} />
      <Loaded from={rules}>
        {({ groups }) => (
          <AlertList groups={groups} onSilence={setChosen} silenceOf={(alert) => byAlert.get(selector(alert.labels))} />
        )}
      </Loaded>
      {silences.error && !rules.error && (
        <p className="dim">Could not check which alerts are silenced: {silences.error.message}</p>
      )}
      {chosen && <SilenceDialog labels={chosen} onClose={close} />}
    </>
  );
}
