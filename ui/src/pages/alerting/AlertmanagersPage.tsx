// /alertmanager-discovery: where alerts are sent.

import type { Alertmanagers } from "../../api/types";
import { REFRESH_MS, useApi } from "../../api/useLoad";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { ExternalLink, State } from "../../components/values";

const EXAMPLE = `alerting:
  alertmanagers:
    - static_configs:
        - targets: [localhost:9093]`;

export const NO_ALERTMANAGERS = (
  <Empty title="No Alertmanager is notified" example={EXAMPLE}>
    Add one to the configuration and reload. If there is one, check its relabel rules.
  </Empty>
);

/** What the last request of each node to an Alertmanager gave. */
function Health({ url, lastErrors = {} }: { url: string } & Pick<Alertmanagers, "lastErrors">) {
  const tried = Object.entries(lastErrors).filter(([, errors]) => url in errors);
  const failed = tried.filter(([, errors]) => errors[url]);
  if (!failed.length) return <State of={tried.length ? "up" : "not checked yet"} />;
  return (
    <>
      <State of="down" /> for {failed.length < tried.length ? failed.map(([node]) => node).join(", ") : "all nodes"}
      <p className="dim">{failed[0][1][url]}</p>
    </>
  );
}

function AlertmanagerTable({ activeAlertmanagers: active, droppedAlertmanagers: dropped, lastErrors }: Alertmanagers) {
  return (
    <>
      {!active.length && NO_ALERTMANAGERS}
      {active.length + dropped.length > 0 && (
        <Card>
          <DataTable
            label="Alertmanagers"
            rows={[...active, ...dropped]}
            columns={[
              { title: "URL", cell: ({ url }) => <ExternalLink to={url} /> },
              {
                title: "State",
                cell: (one) =>
                  active.includes(one) ? <Health url={one.url} lastErrors={lastErrors} /> : <State of="dropped" />,
              },
            ]}
          />
        </Card>
      )}
    </>
  );
}

export function AlertmanagersPage() {
  return (
    <Loaded from={useApi<Alertmanagers>("alertmanagers", { view: "health" }, REFRESH_MS)}>
      {(data) => <AlertmanagerTable {...data} />}
    </Loaded>
  );
}
