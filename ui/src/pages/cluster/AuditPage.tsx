// /audit: who has changed data or settings, and who was refused. The node filters, so older entries are found too.

import { REFRESH_MS, useApi } from "../../api/useLoad";
import { DataTable, numberColumn, textColumn, type Column } from "../../components/DataTable";
import { Loaded, type Tone } from "../../components/feedback";
import { Choice, FilterInput } from "../../components/inputs";
import { Card } from "../../components/layout";
import { Badge, Time } from "../../components/values";
import { useParam } from "../../lib/location";
import { formatCount } from "../../lib/units";

type Entry = {
  id: string;
  at: number;
  count: number;
  node: string;
  who: string;
  address: string;
  tenant: string;
  action: string;
  what: string;
  change: string;
  series: number | null;
  result: string;
  why: string;
};

const LIMIT = 1000;
const RESULTS: Record<string, Tone> = { done: "good", failed: "bad", refused: "warn", unfinished: "neutral" };

const detail = (text: string, label = "") => text && <p className="dim">{label + text}</p>;

const COLUMNS: Column<Entry>[] = [
  { title: "Time", sort: (one) => one.at, cell: (one) => <Time at={one.at / 1000} /> },
  {
    title: "Who",
    sort: (one) => one.who,
    cell: ({ who, address, tenant }) => (
      <>
        {who}
        {address !== who && detail(address)}
        {detail(tenant, "tenant ")}
      </>
    ),
  },
  textColumn("Action", (one) => one.action),
  {
    title: "What",
    width: "40%",
    cell: ({ what, change, why }) => (
      <>
        {what && <code>{what}</code>}
        {detail(change, "change ")}
        {detail(why)}
      </>
    ),
  },
  numberColumn("Series", (one) => one.series ?? NaN),
  {
    title: "Result",
    sort: (one) => one.result,
    cell: ({ result, count }) => (
      <>
        <Badge tone={RESULTS[result]}>{result}</Badge>
        {count > 1 && detail(`${formatCount(count)} times`)}
      </>
    ),
  },
  textColumn("Node", (one) => one.node),
];

export function AuditPage() {
  const [words, setWords] = useParam("words");
  const [result, setResult] = useParam("result");
  const params = { words, result, limit: LIMIT };
  const trail = useApi<{ entries: Entry[]; total: number }>("cluster/audit", params, REFRESH_MS);
  const results = Object.keys(RESULTS);
  const filters = (
    <>
      <FilterInput value={words} onChange={setWords} hint="Filter entries by words" />
      <Choice label="Result" value={result} onChange={setResult} options={[["", "All results"], ...results]} />
    </>
  );
  return (
    <Card title="Changes and refused attempts, on all nodes" aside={filters}>
      <Loaded from={trail}>
        {({ entries, total }) => (
          <>
            <DataTable label="Audit trail" rows={entries} rowKey={(one) => one.id} columns={COLUMNS} />
            {total > entries.length && detail(`Filter to see the ${formatCount(total - entries.length)} older ones.`)}
          </>
        )}
      </Loaded>
    </Card>
  );
}
