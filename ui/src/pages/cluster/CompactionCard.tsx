// Who compacts what: the groups with leader, progress and backlog, and the last results and changes of leader.

import { DataTable, type Column } from "../../components/DataTable";
import { Card } from "../../components/layout";
import { Badge } from "../../components/values";
import { formatBytes, formatCount, plural } from "../../lib/units";
import { EventList } from "./EventsCard";
import { rough, type Group, type Overview } from "./overview";
import { Bar, NodeLink } from "./parts";

const RESULTS_SHOWN = 5;

function Work({ state, step, percent, remainingMs, waits }: Group) {
  if (state === "idle") return <span className="dim">nothing to do</span>;
  return (
    <div className="work">
      <Badge tone={state === "running" ? "good" : "warn"}>{state}</Badge>
      <span>{step}</span>
      {state === "running" && percent !== null && (
        <>
          <Bar share={percent / 100} />
          <span className="dim">
            {percent}%{remainingMs !== null && `, about ${rough(remainingMs)} left`}
          </span>
        </>
      )}
      {waits && <span className="dim">{waits}</span>}
    </div>
  );
}

const NONE = <span className="dim">–</span>;
const COLUMNS: Column<Group>[] = [
  { title: "Group", cell: ({ name }) => (name.startsWith("{") ? <code>{name}</code> : name), width: "36%" },
  {
    title: "Leader",
    cell: ({ leader, term, state }) =>
      leader ? (
        <>
          {state === "idle" && term && <span className="dim">was </span>}
          <NodeLink name={leader} />
        </>
      ) : (
        NONE
      ),
    width: "12%",
  },
  { title: "Term", cell: ({ term }) => term ?? NONE, width: "6%" },
  { title: "Work", cell: Work },
  {
    title: "Not yet compacted",
    numeric: true,
    cell: ({ backlog: { blocks, uncompactedBlocks, uncompactedBytes } }) =>
      `${formatCount(uncompactedBlocks)} of ${plural(blocks, "block")}` +
      (uncompactedBytes ? `, ${formatBytes(uncompactedBytes)}` : ""),
  },
];

export function CompactionCard({ of: { compaction, holdings }, isOfNode }: { of: Overview; isOfNode: boolean }) {
  const { omittedGroups, results } = compaction;
  const groups = compaction.groups.filter((group) => group.backlog.blocks > 0);
  const bucket = holdings.lanes.find((lane) => lane.isBucket);
  const explanation = bucket
    ? "Each group of the bucket has one leader at a time, and each new lease has a higher term."
    : "There is no shared bucket, so each node compacts its own blocks.";
  const whyNone = isOfNode
    ? "This node compacts nothing now."
    : bucket?.spans.length
      ? "No node has found blocks to compact yet. Each node with the role compact looks once a minute."
      : "There are no blocks yet. A node writes its head to a block every two hours.";
  return (
    <Card title="Who compacts what" aside={<span className="dim">{explanation}</span>}>
      {groups.length ? (
        <DataTable label="Compaction groups" rows={groups} columns={COLUMNS} size={8} rowKey={(group) => group.name} />
      ) : (
        <p className="dim">{whyNone}</p>
      )}
      {omittedGroups > 0 && <p className="dim">Not listed: {plural(omittedGroups, "further group")}.</p>}
      {results.length > 0 && (
        <>
          <h3>Last results and changes of leader</h3>
          <EventList label="Results of compaction" events={results.slice(0, RESULTS_SHOWN)} hasKinds={false} />
        </>
      )}
    </Card>
  );
}
