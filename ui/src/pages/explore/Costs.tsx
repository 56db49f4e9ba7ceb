// On /cardinality: what the series with each value of a label cost, and the growth against a week ago.

import { Button } from "@mantine/core";
import { useApi } from "../../api/useLoad";
import { DataTable, numberColumn, type Column } from "../../components/DataTable";
import { Loaded } from "../../components/feedback";
import { Disclosure } from "../../components/layout";
import { csvText, download, toCsv } from "../../lib/export";
import { selector } from "../../lib/labels";
import { formatBytes, formatCount, formatValue } from "../../lib/units";
import type { Scope } from "./counts";

const VALUES_MAX = 2000;
const COMPARED = {
  series: ["Series", formatCount],
  newSeriesPerHour: ["New an hour", formatCount],
  samplesPerSecond: ["Samples/s", (rate: number) => formatValue(rate, "number", 3)],
  estimatedBytesOfWeek: ["Bytes of the week", formatBytes],
} as const;
const FIELDS = Object.keys(COMPARED) as (keyof typeof COMPARED)[];

type Figures = Record<(typeof FIELDS)[number], number>;
/** The entry without a value has the sums of those that are not listed. */
type Entry = Figures & { value: string | null; estimatedBytes: number; weekAgo: Figures | null };

const nameOf = ({ value }: Entry) => (value === null ? "(others)" : value || "(none)");

function compared(field: keyof Figures): Column<Entry> {
  const [title, format] = COMPARED[field];
  const cell = (entry: Entry) => {
    const before = entry.weekAgo?.[field];
    const growth = before ? Math.round((entry[field] / before - 1) * 100) : undefined;
    return (
      <>
        {format(entry[field])}
        {growth !== undefined && <span className="dim"> ({growth < 0 ? growth : `+${growth}`}%)</span>}
      </>
    );
  };
  return { title, numeric: true, sort: (entry) => entry[field], cell };
}

const csv = (entries: Entry[]) =>
  toCsv([
    ["value", ...FIELDS, "estimatedBytes", ...FIELDS.map((field) => `${field}WeekAgo`)],
    ...entries.map((entry) => [
      csvText(nameOf(entry)),
      ...FIELDS.map((field) => entry[field]),
      entry.estimatedBytes,
      ...FIELDS.map((field) => entry.weekAgo?.[field] ?? ""),
    ]),
  ]);

type Props = { scope: Scope; by: string };

function CostTable({ scope: { matchers, grid }, by }: Props) {
  const match = matchers.length ? selector({}, matchers) : "";
  const costs = useApi<{ values: Entry[] }>("cluster/costs", {
    label: by,
    "match[]": match,
    time: grid.end,
    limit: VALUES_MAX,
  });
  return (
    <Loaded from={costs}>
      {({ values }) => (
        <>
          <div className="row">
            <p className="grow dim">
              Bytes are estimates from the indexes of the blocks. Changes are against a week ago.
            </p>
            <Button onClick={() => download("costs.csv", csv(values))}>Download CSV</Button>
          </div>
          <DataTable<Entry>
            label="Costs"
            rows={values}
            size={15}
            columns={[
              { title: "Value", sort: nameOf, cell: (entry) => <code>{nameOf(entry)}</code> },
              ...FIELDS.map(compared),
              numberColumn("Bytes in blocks", (entry) => entry.estimatedBytes, formatBytes),
            ]}
          />
        </>
      )}
    </Loaded>
  );
}

/** It reads the indexes of all blocks, so it waits for a click. */
export const Costs = (props: Props) => (
  <Disclosure className="card" title={<h2>Costs by {props.by === "__name__" ? "metric" : props.by}</h2>}>
    <CostTable {...props} />
  </Disclosure>
);
