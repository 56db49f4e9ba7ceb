// The top of /config: which nodes have which version of the configuration, the parts that differ,
// failed reloads, and the last changes on this node.

import { useApi } from "../../api/useLoad";
import { DataTable, textColumn } from "../../components/DataTable";
import { Loaded, Notice } from "../../components/feedback";
import { Card } from "../../components/layout";
import { Badge, Time } from "../../components/values";
import type { Cluster } from "../../shell/Header";

type Change = { time: string; digest: string; what: string };
type Versions = { digest: string; nodes?: { node: string; digest: string }[]; changes?: Change[] };

type Difference = { part: string; versions: { nodes: string[]; value: string | null }[] };

export const REFRESH_MS = 5000;
/** The causes of the issues that concern the configuration. */
const OF_CONFIGURATION =
  / that is not in force| could not reload| needs a restart|because of a mistake in |cannot be loaded/;
const shortDigest = (digest: string) => <code>{digest.slice(0, 8)}</code>;

export function ConfigVersions() {
  const cluster = useApi<Cluster & { configuration: Versions | null }>("cluster", {}, REFRESH_MS).value?.data;
  const issues = cluster?.health.issues.filter(({ cause }) => OF_CONFIGURATION.test(cause)) ?? [];
  const differences = useApi<Difference[]>("cluster/config-differences", {}, REFRESH_MS);
  return (
    <>
      {issues.map(({ cause, advice }) => (
        <Notice key={cause} tone="warn" title={`${cause}. `}>
          To fix it: {advice}
        </Notice>
      ))}
      {cluster && <Loaded from={differences}>{(all) => all.length > 0 && <Differences of={all} />}</Loaded>}
      {cluster?.configuration && <VersionTables {...cluster.configuration} />}
    </>
  );
}

function Differences({ of }: { of: Difference[] }) {
  const versions = (difference: Difference) =>
    difference.versions.map(({ nodes, value }) => (
      <p key={nodes[0]}>
        {nodes.join(", ")}: {value === null ? <span className="dim">none</span> : <code>{value}</code>}
      </p>
    ));
  return (
    <Card title="The nodes differ">
      <DataTable<Difference>
        label="Differences"
        rows={of}
        size={10}
        columns={[textColumn("Part", ({ part }) => part), { title: "Nodes", cell: versions }]}
      />
    </Card>
  );
}

function VersionTables({ digest: own, nodes, changes = [] }: Versions) {
  if (!nodes?.length) return null;
  const digests = [...new Set([own, ...nodes.map((node) => node.digest)])];
  const names = (digest: string) => nodes.flatMap((node) => (node.digest === digest ? [node.node] : [])).join(", ");
  return (
    <div className="columns">
      <Card title="Versions of the jobs, without secrets">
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
