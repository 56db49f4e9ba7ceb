// /stores: the external StoreAPI endpoints that queries also read.

import type { Labels } from "../../api/types";
import { REFRESH_MS, useApi } from "../../api/useLoad";
import { DataTable, type Column } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { Expr, State, Time } from "../../components/values";
import { selector } from "../../lib/labels";
import { isTime } from "../../lib/time";

type Store = {
  name: string;
  lastCheck: string;
  lastError: string | null;
  labelSets: Labels[];
  minTime: number;
  maxTime: number;
};

const limit = (ms: number, otherwise: string) => (isTime(ms / 1000) ? <Time at={ms / 1000} /> : otherwise);

const COLUMNS: Column<Store>[] = [
  { title: "Endpoint", sort: (store) => store.name, cell: (store) => <code>{store.name}</code> },
  {
    title: "State",
    sort: (store) => +!store.lastError,
    cell: (store) => <State of={store.lastError ? "down" : "up"} />,
  },
  {
    title: "External labels",
    cell: (store) => (
      <div className="stack tight">
        {store.labelSets.map((labels, i) => (
          <Expr key={i} text={selector(labels)} />
        ))}
      </div>
    ),
  },
  {
    title: "Data",
    cell: ({ minTime, maxTime }) =>
      minTime > maxTime ? (
        "–"
      ) : (
        <>
          from {limit(minTime, "any time")} to {limit(maxTime, "now")}
        </>
      ),
  },
  { title: "Last check", cell: (store) => <Time ago at={store.lastCheck} /> },
];

export function StoresPage() {
  const show = (byKind: Record<string, Store[]>) =>
    Object.keys(byKind).length ? (
      Object.entries(byKind).map(([kind, stores]) => (
        <Card key={kind} title={`Type: ${kind}`}>
          <DataTable
            label={kind}
            rows={stores}
            columns={COLUMNS}
            below={({ lastError }) => lastError && <p className="error">{lastError}</p>}
          />
        </Card>
      ))
    ) : (
      <Empty title="No external stores" example="koios --endpoint=sidecar:10901">
        The nodes of this cluster are on the <a href="cluster">cluster page</a>. To query Thanos components or another
        cluster too, name them with a flag.
      </Empty>
    );
  return <Loaded from={useApi<Record<string, Store[]>>("stores", {}, REFRESH_MS)}>{show}</Loaded>;
}
