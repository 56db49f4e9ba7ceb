// The other Koios clusters that queries include.

import { DataTable, numberColumn, type Column } from "../../components/DataTable";
import { Card } from "../../components/layout";
import { Badge, ExternalLink, Time } from "../../components/values";
import { formatBytes, formatSeconds } from "../../lib/units";
import type { Site } from "./overview";

const TONES = { healthy: "good", reachable: "good", degraded: "warn", broken: "bad", unreachable: "bad" } as const;

const COLUMNS: Column<Site>[] = [
  { title: "Site", cell: ({ name, url }) => (url ? <ExternalLink to={url}>{name}</ExternalLink> : name) },
  { title: "Health", cell: ({ health }) => <Badge tone={TONES[health]}>{health}</Badge> },
  {
    title: "Address",
    cell: ({ node, endpoint }) => (
      <>
        {node} {node !== endpoint && <span className="dim">in place of {endpoint}</span>}
      </>
    ),
  },
  {
    title: "Data",
    cell: ({ from, until }) =>
      from !== null && (
        <>
          <Time at={from / 1000} /> to {until === null ? "now" : <Time at={until / 1000} />}
        </>
      ),
  },
  numberColumn("Round trip", (site) => (site.error ? NaN : site.roundTripMs / 1000), formatSeconds),
  numberColumn("Received", (site) => site.receivedBytes, formatBytes),
];

export function SitesCard({ sites }: { sites: Site[] }) {
  return (
    sites.length > 0 && (
      <Card title="Sites" aside={<span className="dim">Other Koios clusters that queries include.</span>}>
        <DataTable
          label="Sites"
          rows={sites}
          columns={COLUMNS}
          rowKey={(site) => site.endpoint}
          below={({ error }) => error && <p className="error">{error}</p>}
        />
      </Card>
    )
  );
}
