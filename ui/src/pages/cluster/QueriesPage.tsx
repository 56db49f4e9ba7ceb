// /queries: what runs in the whole cluster now, and what has cost most.

import { Button } from "@mantine/core";
import { useState } from "react";
import { request } from "../../api/client";
import { REFRESH_MS, useApi } from "../../api/useLoad";
import { DataTable, numberColumn, textColumn, type Column } from "../../components/DataTable";
import { Empty, Loaded, Notice, type Tone } from "../../components/feedback";
import { CopyButton } from "../../components/inputs";
import { Card } from "../../components/layout";
import { Expr, State } from "../../components/values";
import { queryLink, quote } from "../../lib/labels";
import { formatDuration } from "../../lib/time";
import { formatBytes, formatSeconds, formatValue } from "../../lib/units";
import { hasSyntaxError } from "../../query/syntax";

type Running = {
  id: string;
  node: string;
  kind: string;
  query: string;
  start: number;
  end: number;
  state: string;
  seconds: number;
  fetchedBytes: number;
  caller: Record<string, string>;
};
type Totals = {
  count: number;
  errors: number;
  seconds: number;
  maxSeconds: number;
  fetchedBytes: number;
  cacheShare: number;
};
type Statistics = {
  queries: (Totals & { query: string; callers: { name: string }[] })[];
  dashboards: (Totals & { dashboard: string; panel: string })[];
  rules: (Totals & { ruleFile: string; ruleGroup: string })[];
  suggestions: { record: string; expr: string; savedSeconds: number }[];
};

function RunningQueries() {
  const running = useApi<{ queries: Running[] }>("cluster/queries", {}, 1000);
  const [outcome, setOutcome] = useState<[Tone, string]>();
  const stop = ({ id, query }: Running) =>
    request(`cluster/queries/${encodeURIComponent(id)}`, { method: "DELETE" }).then(
      () => setOutcome(["good", `Stopped: ${query}`]),
      (error) =>
        setOutcome(error.type === "not_found" ? ["neutral", "The query had already ended."] : ["bad", error.message]),
    );
  const caller = (one: Running) =>
    Object.entries(one.caller)
      .filter(([, value]) => value)
      .map(([name, value]) => (
        <p key={name}>
          <span className="dim">{name}</span> {value}
        </p>
      ));
  return (
    <Card title="Now, on all nodes">
      <Loaded from={running}>
        {({ queries }) =>
          queries.length ? (
            <DataTable<Running>
              label="Running queries"
              rows={queries}
              rowKey={(one) => one.id}
              columns={[
                {
                  title: "Query",
                  width: "40%",
                  cell: (one) => (
                    <>
                      <Expr text={one.query} />
                      <p className="dim">
                        {one.kind} {["range", "backtest"].includes(one.kind) && formatDuration(one.end - one.start, 2)}
                      </p>
                    </>
                  ),
                },
                textColumn("Node", (one) => one.node),
                { title: "Caller", cell: caller },
                { title: "State", cell: (one) => <State of={one.state} /> },
                numberColumn("Time", (one) => one.seconds, formatSeconds),
                numberColumn("Fetched", (one) => one.fetchedBytes, formatBytes),
                { title: "Action", numeric: true, cell: (one) => <Button onClick={() => stop(one)}>Stop</Button> },
              ]}
            />
          ) : (
            <Empty title="No query is running">Slow queries appear here within a second and can be stopped.</Empty>
          )
        }
      </Loaded>
      {outcome && <Notice tone={outcome[0]}>{outcome[1]}</Notice>}
    </Card>
  );
}

const TOTALS: Column<Totals>[] = [
  numberColumn("Runs", (one) => one.count),
  numberColumn("Errors", (one) => one.errors),
  numberColumn("Total time", (one) => one.seconds, formatSeconds),
  numberColumn("Slowest", (one) => one.maxSeconds, formatSeconds),
  numberColumn("Fetched", (one) => one.fetchedBytes, formatBytes),
  numberColumn(
    "Cached",
    (one) => one.cacheShare,
    (share) => formatValue(share, "ratio", 2),
  ),
];

function table<T>(title: string, rows: T[], columns: Column<NoInfer<T>>[]) {
  return (
    rows.length > 0 && (
      <Card title={title}>
        <DataTable label={title} rows={rows} size={10} columns={columns} />
      </Card>
    )
  );
}

function Costs({ queries, dashboards, rules, suggestions }: Statistics) {
  return (
    <>
      {table("Most expensive queries since the nodes started", queries, [
        {
          title: "Query",
          width: "50%",
          cell: ({ query, callers }) => (
            <>
              <a className="quiet" href={hasSyntaxError(query) ? undefined : queryLink(query, "table")}>
                <Expr text={query} />
              </a>
              <p className="dim">{callers.map(({ name }) => name).join(", ")}</p>
            </>
          ),
        },
        ...TOTALS,
      ])}
      {table("Most expensive dashboard panels", dashboards, [
        textColumn("Dashboard", (one) => one.dashboard),
        textColumn("Panel", (one) => one.panel),
        ...TOTALS,
      ])}
      {table("Most expensive rule groups", rules, [
        textColumn("Group", (one) => one.ruleGroup),
        textColumn("File", (one) => one.ruleFile),
        ...TOTALS,
      ])}
      {table("Recording rules that would help", suggestions, [
        textColumn("Record", (one) => one.record),
        { title: "Expression", cell: (one) => <Expr text={one.expr} /> },
        numberColumn("Saves", (one) => one.savedSeconds, formatSeconds),
        {
          title: "Action",
          numeric: true,
          cell: (one) => (
            <CopyButton text={() => `- record: ${quote(one.record)}\n  expr: ${quote(one.expr)}\n`}>
              Copy rule
            </CopyButton>
          ),
        },
      ])}
    </>
  );
}

export function QueriesPage() {
  return (
    <>
      <RunningQueries />
      <Loaded from={useApi<Statistics>("cluster/query_stats", {}, REFRESH_MS)}>{(data) => <Costs {...data} />}</Loaded>
    </>
  );
}
