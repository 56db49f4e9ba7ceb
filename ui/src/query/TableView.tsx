// The result of an instant query as a table.

import { useDeferredValue, useMemo } from "react";
import { href } from "../api/client";
import type { Histogram, Labels, Series } from "../api/types";
import { DataTable, numberColumn, Paged, type Column } from "../components/DataTable";
import { FilterInput } from "../components/inputs";
import { Disclosure } from "../components/layout";
import { Expr, Meter } from "../components/values";
import { parseFilter, selector } from "../lib/labels";
import { useZone } from "../lib/settings";
import { formatDuration, formatTime } from "../lib/time";
import { formatValue, parseValue, type Unit } from "../lib/units";
import type { PanelProps } from "./panelState";
import { pointsOf } from "./resultExport";
import { guessUnit } from "./syntax";
import type { Result } from "./useResult";

/** By the boundary rule of a bucket. */
const BRACKETS = ["(]", "[)", "()", "[]"];

function HistogramValue({ count, sum, buckets = [] }: Histogram) {
  const most = buckets.reduce((max, bucket) => Math.max(max, +bucket[3]), 0);
  return (
    <Disclosure title={`count ${count}, sum ${sum}`}>
      {buckets.length > 0 && (
        <DataTable
          label="Buckets"
          rows={buckets}
          columns={[
            {
              title: "Bucket",
              cell: ([rule, lower, upper]) => `${BRACKETS[rule][0]}${lower}, ${upper}${BRACKETS[rule][1]}`,
            },
            {
              title: "Count",
              numeric: true,
              cell: (bucket) => (
                <>
                  {bucket[3]}
                  <Meter share={+bucket[3] / most} />
                </>
              ),
            },
          ]}
        />
      )}
    </Disclosure>
  );
}

function Value({ of, unit }: { of: string | Histogram; unit: Unit }) {
  if (typeof of !== "string") return <HistogramValue {...of} />;
  return (
    <>
      {unit !== "number" && <span className="dim">({formatValue(parseValue(of), unit)}) </span>}
      <code>{of}</code>
    </>
  );
}

function Values({ series, unit }: { series?: Series; unit: Unit }) {
  const zone = useZone();
  if (!series) return "–";
  const single = series.value ?? series.histogram;
  if (single) return <Value of={single[1]} unit={unit} />;
  return (
    <Paged items={pointsOf(series)} size={20}>
      {(points) =>
        points.map(([time, value]) => (
          <div key={time}>
            <Value of={value} unit={unit} /> <span className="dim">at {formatTime(time, zone, true)}</span>
          </div>
        ))
      }
    </Paged>
  );
}

/** A stored series links to its own page. One without a metric name was computed. */
export function SeriesName({ labels }: { labels: Labels }) {
  const text = selector(labels);
  return labels.__name__ ? (
    <a className="quiet" href={href("series", { match: text })} title="Where this series comes from">
      <Expr text={text} />
    </a>
  ) : (
    <Expr text={text} />
  );
}

type Row = { labels: Labels; now?: Series; earlier?: Series };

function toRows({ series, earlier }: Result): Row[] {
  const rows: Row[] = series.map((now) => ({ labels: now.metric, now }));
  if (!earlier.length) return rows;
  const byName = new Map(rows.map((row) => [selector(row.labels), row]));
  for (const one of earlier) {
    const row = byName.get(selector(one.metric));
    if (row) row.earlier = one;
    else rows.push({ labels: one.metric, earlier: one });
  }
  return rows;
}

const numberOf = (series?: Series) => parseValue(series?.value?.[1] ?? series?.histogram?.[1].count ?? "NaN");

export function TableView({ panel, change, result }: PanelProps & { result: Result }) {
  const all = useMemo(() => toRows(result), [result]);
  const filter = useDeferredValue(panel.filter);
  const rows = useMemo(() => {
    const matches = parseFilter(filter);
    return all.filter((row) => matches(row.labels, `${row.now?.value?.[1] ?? ""} ${row.earlier?.value?.[1] ?? ""}`));
  }, [all, filter]);
  const unit = panel.unit ?? guessUnit(result.panel.expr);
  const valueColumn = (title: string, of: "now" | "earlier"): Column<Row> => ({
    title,
    numeric: true,
    sort: (row) => numberOf(row[of]),
    cell: (row) => <Values series={row[of]} unit={unit} />,
  });
  const columns: Column<Row>[] = [
    { title: "Series", sort: (row) => selector(row.labels), cell: (row) => <SeriesName labels={row.labels} /> },
    valueColumn("Value", "now"),
  ];
  if (result.panel.compare) {
    const growth = (row: Row) => (numberOf(row.now) - numberOf(row.earlier)) / Math.abs(numberOf(row.earlier));
    columns.push(
      valueColumn(`${formatDuration(result.panel.compare)} earlier`, "earlier"),
      numberColumn("Change", growth, (share) => formatValue(share, "ratio", 3).replace(/^(?=\d)/, "+")),
    );
  }
  return (
    <>
      {(all.length > 10 || panel.filter) && (
        <div className="row">
          <FilterInput value={panel.filter} onChange={(filter) => change({ filter })} />
        </div>
      )}
      <DataTable label="Result" rows={rows} columns={columns} />
    </>
  );
}
