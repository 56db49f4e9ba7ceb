// The top of /config: which nodes have which version of the configuration, the jobs that are not in force,
// and the last changes on this node.

import { useApi } from "../../api/useLoad";
import { DataTable, textColumn } from "../../components/DataTable";
import { Notice } from "../../components/feedback";
import { Card } from "../../components/layout";
import { Badge, Time } from "../../components/values";
import type { Cluster } from "../../shell/Header";

type Change = { time: string; digest: string; what: string };
type Versions = { digest: string; nodes?: { node: string; digest: string }[]; changes?: Change[] };

const REFRESH_MS = 5000;
const shortDigest = (digest: string) => <code>{digest.slice(0, 8)}</code>;

export function ConfigVersions() {
  const cluster = useApi<Cluster & { configuration: Versions | null }>("cluster", {}, REFRESH_MS).value?.data;
  const replaced = cluster?.health.issues.filter(({ cause }) => cause.includes(" that is not in force")) ?? [];
  return (
    <>
      {replaced.map(({ cause, advice }) => (
        <Notice key={cause} tone="warn" title={`${cause}. `}>
          To fix it: {advice}
        </Notice>
      ))}
      {cluster?.configuration && <VersionTables {...cluster.configuration} />}
    </>
  );
}

function VersionTables({ digest: own, nodes, changes = [] }: Versions) {
  if (!nodes?.length) return null;
  const digests = [...new Set([own, ...nodes.map((node) => node.digest)])];
  const names = (digest: string) => nodes.flatMap((node) => (node.digest === digest ? [node.node] : [])).join(", ");
  return (
    <div className="columns">
      <Card title="Versions in the cluster">
        <DataTable
          label="Versions"
          rows={digests}
          columns={[
            {
              title: "Version",
              cell: (digest) => (
                <>
                  {shortDigest(digest)} {digest === own && <Badge tone="good">this node</Badge>}
                </>
              ),
            },
            textColumn("Nodes", names),
          ]}
        />
      </Card>
      {changes.length > 0 && (
        <Card title="Last changes on this node">
          <DataTable
            label="Changes"
            size={5}
            rows={changes}
            columns={[
              { title: "Time", cell: (change) => <Time at={change.time} /> },
              { title: "Version", cell: (change) => shortDigest(change.digest) },
              { title: "Change", cell: (change) => change.what },
            ]}
          />
        </Card>
      )}
    </div>
  );
}
