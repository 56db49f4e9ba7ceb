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

function AlertmanagerTable({ activeAlertmanagers: active, droppedAlertmanagers: dropped }: Alertmanagers) {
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
              { title: "State", cell: (one) => <State of={active.includes(one) ? "active" : "dropped"} /> },
            ]}
          />
        </Card>
      )}
    </>
  );
}

export function AlertmanagersPage() {
  return (
    <Loaded from={useApi<Alertmanagers>("alertmanagers", {}, REFRESH_MS)}>
      {(data) => <AlertmanagerTable {...data} />}
    </Loaded>
  );
}
