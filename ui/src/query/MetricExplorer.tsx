// Finds a metric by its name or help text, and builds a selector from its labels.

import { Button } from "@mantine/core";
import { useState } from "react";
import type { Labels, Metadata } from "../api/types";
import { useApi } from "../api/useLoad";
import { DataTable, Paged } from "../components/DataTable";
import { Empty, Loaded } from "../components/feedback";
import { FilterInput } from "../components/inputs";
import { Dialog } from "../components/layout";
import { Badge, Expr } from "../components/values";
import { groupBy, parseFilter, selector } from "../lib/labels";
import { now } from "../lib/time";
import { plural } from "../lib/units";
import type { Panel } from "./panelState";

const SERIES_MAX = 10_000;

type Props = { range: { start: number; end: number }; onPick: (text: string) => void };

export const familyName = (metric: string) => metric.replace(/_(total|bucket|sum|count|info)$/, "");

function LabelExplorer({ metric, range, onPick, onBack }: Props & { metric: string; onBack: () => void }) {
  const [chosen, setChosen] = useState<Labels>({ __name__: metric });
  const series = useApi<Labels[]>("series", { "match[]": selector(chosen), limit: SERIES_MAX, ...range });
  const toggle = (name: string, value: string) => {
    const { [name]: old, ...rest } = chosen;
    setChosen(old === value ? rest : { ...rest, [name]: value });
  };
  const values = (name: string, pairs: [string, string][]) => (
    <Paged items={[...groupBy(pairs, (pair) => pair[1])].sort((a, b) => b[1].length - a[1].length)} size={20}>
      {(shown) => (
        <div className="row">
          {shown.map(([value, { length }]) => (
            <button
              key={value}
              className="item"
              aria-pressed={chosen[name] === value}
              onClick={() => toggle(name, value)}
            >
              {value} <span className="dim">({length})</span>
            </button>
          ))}
        </div>
      )}
    </Paged>
  );
  return (
    <>
      <div className="row">
        <Button autoFocus onClick={onBack}>
          All metrics
        </Button>
        <span className="grow">
          <Expr text={selector(chosen)} />
        </span>
        <Button variant="filled" onClick={() => onPick(selector(chosen))}>
          Insert
        </Button>
      </div>
      <Loaded from={series}>
        {(all) => {
          const rows = [
            ...groupBy(
              all.flatMap(({ __name__, ...labels }) => Object.entries(labels)),
              (pair) => pair[0],
            ),
          ];
          if (!rows.length) return <p className="dim">This metric has no labels.</p>;
          return (
            <DataTable
              label="Labels"
              rows={rows}
              columns={[
                { title: "Label", width: "22%", cell: ([name]) => <code>{name}</code> },
                { title: `Values in ${plural(all.length, "series")}`, cell: (row) => values(...row) },
              ]}
            />
          );
        }}
      </Loaded>
    </>
  );
}

export function MetricExplorer({
  panel,
  onPick,
  onClose,
}: {
  panel: Panel;
  onPick: Props["onPick"];
  onClose: () => void;
}) {
  const [end] = useState(panel.end ?? now());
  const range = { start: end - Math.max(panel.range, 3600), end };
  const [filter, setFilter] = useState("");
  const [metric, setMetric] = useState("");
  const names = useApi<string[]>("label/__name__/values", range);
  const metadata = useApi<Metadata>("metadata", { limit_per_metric: 1 }).value?.data ?? {};
  const about = (name: string) => (metadata[name] ?? metadata[familyName(name)])?.[0];
  const matches = parseFilter(filter);
  const list = (all: string[]) =>
    all.length ? (
      <DataTable
        label="Metrics"
        size={20}
        rows={all.filter((name) => matches({}, `${name} ${about(name)?.type ?? ""} ${about(name)?.help ?? ""}`))}
        columns={[
          {
            title: "Metric",
            cell: (name) => (
              <>
                <button className="link" onClick={() => onPick(selector({ __name__: name }))}>
                  <code>{name}</code>
                </button>{" "}
                {about(name) && <Badge>{about(name)!.type}</Badge>}
                <p className="dim">{about(name)?.help}</p>
              </>
            ),
          },
          {
            title: "Explore",
            numeric: true,
            cell: (name) => (
              <Button aria-label={`Labels of ${name}`} onClick={() => setMetric(name)}>
                Labels
              </Button>
            ),
          },
        ]}
      />
    ) : (
      <Empty title="No metrics in this time range">
        Choose another time, or check the <a href="targets">targets</a>.
      </Empty>
    );
  return (
    <Dialog title="Metric explorer" onClose={onClose}>
      {metric ? (
        <LabelExplorer metric={metric} range={range} onPick={onPick} onBack={() => setMetric("")} />
      ) : (
        <>
          <div className="row">
            <FilterInput hint="Filter by name or help text" value={filter} onChange={setFilter} />
          </div>
          <Loaded from={names}>{list}</Loaded>
        </>
      )}
    </Dialog>
  );
}
