// The nodes by zone with their load. Sorted by a column, they are one list.

import { useMediaQuery } from "@mantine/hooks";
import { Fragment, useState, type ReactNode } from "react";
import { NO_MATCH } from "../../components/feedback";
import { Choice, FilterInput } from "../../components/inputs";
import { Card } from "../../components/layout";
import { Badge, Time } from "../../components/values";
import { useParam } from "../../lib/location";
import { formatBytes, plural } from "../../lib/units";
import {
  condition,
  diskShare,
  diskTone,
  forecastText,
  latency,
  percent,
  rough,
  share,
  shareTone,
  short,
  sum,
  zones,
  type ClusterNode,
  type Graphed,
  type Overview,
} from "./overview";
import { Bar, Condition, GraphRange, graphSpan, Message, NodeLink, Sign, Sparkline, VERDICTS } from "./parts";

type Column = {
  id: string;
  title: string;
  hint: string;
  value: (node: ClusterNode) => number;
  format?: (value: number) => string;
  graph?: Graphed;
};

const of = (name: keyof ClusterNode["load"]) => (node: ClusterNode) => node.load[name] ?? NaN;
const COLUMNS: Column[] = [
  { id: "series", title: "Series", hint: "Series in the head", value: of("series"), graph: "series" },
  {
    id: "samples",
    title: "Samples/s",
    hint: "Samples that the node stores, scraped and pushed",
    value: of("samplesPerSecond"),
    graph: "samplesPerSecond",
  },
  { id: "targets", title: "Targets", hint: "Targets that the node scrapes", value: of("targets") },
  { id: "groups", title: "Rule groups", hint: "Rule groups that the node evaluates", value: of("ruleGroups") },
  {
    id: "queries",
    title: "Queries/s",
    hint: "Queries that the node coordinates, with its self check and without rules",
    value: of("queriesPerSecond"),
    graph: "queriesPerSecond",
  },
  {
    id: "query-latency",
    title: "Query latency",
    hint: "Mean time to answer a query, in the last minute",
    value: of("queryLatencyMs"),
    format: latency,
    graph: "queryLatencyMs",
  },
  {
    id: "write-latency",
    title: "Write latency",
    hint: "Mean time to answer remote write and OTLP, in the last minute",
    value: of("writeLatencyMs"),
    format: latency,
    graph: "writeLatencyMs",
  },
  {
    id: "cpu",
    title: "CPU",
    hint: "Share of the cores that the node may use",
    value: ({ load }) => share(load.usedCores, load.cores),
    format: percent,
    graph: "usedCores",
  },
  {
    id: "memory",
    title: "Memory",
    hint: "Resident memory",
    value: of("memoryBytes"),
    format: formatBytes,
    graph: "memoryBytes",
  },
  { id: "disk", title: "Disk", hint: "The file system of the storage directory", value: diskShare, format: percent },
];

/** Above this number of nodes the rows are lower, and there is a filter. */
const FEW = 9;
/** Rows that are shown without a click, beside those of nodes in trouble. */
const ROWS = { wide: 24, narrow: 6 };

/** The first point is the mean of the time before it. */
const ONE_MORE_POINT = 1.025;

const needsAttention = (node: ClusterNode) => ["bad", "warn"].includes(condition(node).tone) || !!diskTone(node);

function Cell({ column, node, graph }: { column: Column; node: ClusterNode; graph: ReactNode }) {
  const value = column.value(node);
  const { memoryBytes, memoryLimitBytes } = node.load;
  const tone = { disk: diskTone(node), memory: shareTone(share(memoryBytes, memoryLimitBytes)) }[column.id];
  return (
    <td data-title={column.title} data-column={column.id}>
      {Number.isNaN(value) && !(column.graph && node.graphs[column.graph].some(Boolean)) ? (
        <span className="dim">–</span>
      ) : (
        <div className="reading">
          <b data-tone={tone}>{Number.isNaN(value) ? "–" : (column.format ?? short)(value)}</b>
          {column.id === "disk" ? (
            <>
              <small data-tone={tone}>{forecastText(node)}</small>
              <Bar share={value} tone={tone} />
            </>
          ) : (
            graph
          )}
        </div>
      )}
    </td>
  );
}

type RowProps = { node: ClusterNode; remarks: string[]; graph: (node: ClusterNode, name: Graphed) => ReactNode };

function Row({ node, remarks, graph }: RowProps) {
  const { tone } = condition(node);
  const verdict = node.mayStop && VERDICTS[node.mayStop.verdict];
  return (
    <tr data-tone={tone}>
      <th scope="row">
        <div className="name">
          <Sign tone={tone} />
          <NodeLink name={node.name} />
          {tone !== "good" && <Condition node={node} />}
          {remarks.length > 0 && <small>{remarks.join(" · ")}</small>}
        </div>
      </th>
      {node.noReport ? (
        <td colSpan={COLUMNS.length + 1} className="absent">
          No figures
          {["dead", "left"].includes(node.state) && (
            <>
              {" "}
              since <Time at={node.since} />
            </>
          )}
          : {node.noReport}.
        </td>
      ) : (
        <>
          {COLUMNS.map((column) => (
            <Cell key={column.id} column={column} node={node} graph={column.graph && graph(node, column.graph)} />
          ))}
          <td data-title="May stop" data-column="stop" title={node.mayStop?.reasons.join("\n")}>
            {verdict ? <Badge tone={verdict.tone}>{verdict.text}</Badge> : <span className="dim">–</span>}
          </td>
        </>
      )}
    </tr>
  );
}

/** Why nodes may not stop. Nodes with the same reason share a line. */
function StopReasons({ nodes }: { nodes: ClusterNode[] }) {
  const byReason = new Map<string, string[]>();
  for (const { name, mayStop } of nodes) {
    const reason = mayStop?.verdict === "afterHandover" ? "" : mayStop?.reasons[0];
    if (reason !== undefined) byReason.set(reason, [...(byReason.get(reason) ?? []), name]);
  }
  return [...byReason].slice(0, 3).map(([reason, names]) => (
    <p key={reason} className="remark">
      <b>
        {names.length > 4 ? plural(names.length, "node") : names.join(", ")}{" "}
        {reason ? "may not stop" : "may stop only after a handover"}:
      </b>{" "}
      <Message text={reason || "some data has no other copy yet. A drain hands it over, but a restart does not"} />.
    </p>
  ));
}

export function NodeTable({ of: { nodes, observer } }: { of: Overview }) {
  const [sortId, setSort] = useParam("sort");
  const [filter, setFilter] = useParam("search");
  const [showsAll, setShowsAll] = useState(false);
  const isNarrow = useMediaQuery("(max-width: 1270px)", false, { getInitialValueInEffect: false });
  const sort = COLUMNS.find((column) => column.id === sortId);
  const words = filter.toLowerCase().split(" ");
  const text = (node: ClusterNode) => `${node.name} ${node.zone} ${condition(node).text} ${node.version}`.toLowerCase();
  const matching = nodes.filter((node) => words.every((word) => text(node).includes(word)));
  const key = (node: ClusterNode) => (Number.isNaN(sort!.value(node)) ? -1 : sort!.value(node));
  const groups = sort ? [["", matching.toSorted((a, b) => key(b) - key(a))] as const] : zones(matching);
  const most = showsAll ? Infinity : Math.ceil(ROWS[isNarrow ? "narrow" : "wide"] / groups.length);
  const shown = (members: ClusterNode[]) => members.filter((node, i) => i < most || (!sort && needsAttention(node)));
  const hidden = matching.length - groups.reduce((count, [, members]) => count + shown(members).length, 0);

  const span = graphSpan(nodes);
  const maxima = new Map(
    COLUMNS.map(({ graph }) => [graph, graph ? Math.max(...nodes.map((node) => Math.max(...node.graphs[graph]))) : 0]),
  );
  const graph = ({ graphs }: ClusterNode, name: Graphed) => (
    <Sparkline at={graphs.at} values={graphs[name]} span={span} max={maxima.get(name)!} />
  );
  const isMixed = new Set(nodes.map((node) => node.version)).size > 1;
  const remarks = (node: ClusterNode) =>
    [
      sort && node.zone,
      node.name === observer && nodes.length > 1 && "this node",
      isMixed && `v${node.version}`,
      node.restarts > 0 && plural(node.restarts, "actor restart"),
      node.departure,
    ].filter((remark) => typeof remark === "string");

  const aside = (
    <>
      {span[1] > span[0] && <span className="dim">Graphs: the last {rough((span[1] - span[0]) * ONE_MORE_POINT)}</span>}
      <GraphRange />
      {nodes.length > FEW && <FilterInput value={filter} onChange={setFilter} hint="Filter by name, zone or state" />}
      {nodes.length > 1 && (
        <Choice
          label="Order of the nodes"
          value={sort?.id ?? ""}
          onChange={setSort}
          options={[
            ["", "By zone"],
            ...COLUMNS.map(({ id, title }): [string, string] => [id, `${title}, highest first`]),
          ]}
        />
      )}
    </>
  );
  return (
    <Card title="Nodes" aside={aside}>
      {!matching.length && NO_MATCH}
      <table className="nodes" aria-label="Nodes" data-many={nodes.length > FEW} hidden={!matching.length}>
        <thead>
          <tr>
            <th>Node</th>
            {COLUMNS.map(({ id, title, hint }) => (
              <th key={id} data-column={id} title={hint} aria-sort={id === sort?.id ? "descending" : undefined}>
                <button onClick={() => setSort(id === sort?.id ? "" : id)}>{title}</button>
              </th>
            ))}
            <th title="What koios cluster safe-to-stop would say now. This page reserves nothing.">May stop</th>
          </tr>
        </thead>
        <tbody>
          {groups.map(([zone, members]) => (
            <Fragment key={zone}>
              {zone && (
                <tr className="zone">
                  <td colSpan={COLUMNS.length + 2}>
                    <b>Zone {zone}</b> · {members.filter((node) => node.state === "ready").length} of {members.length}{" "}
                    ready{members.length > 1 && ` · ${short(sum(members, "samplesPerSecond"))} samples/s`}
                  </td>
                </tr>
              )}
              {shown(members).map((node) => (
                <Row key={node.name} node={node} remarks={remarks(node)} graph={graph} />
              ))}
            </Fragment>
          ))}
        </tbody>
      </table>
      {(hidden > 0 || showsAll) && (
        <button className="link" onClick={() => setShowsAll(!showsAll)}>
          {showsAll ? "Show fewer nodes" : `Show ${plural(hidden, "more node")}${sort ? "" : ", all without trouble"}`}
        </button>
      )}
      <StopReasons nodes={matching} />
    </Card>
  );
}
