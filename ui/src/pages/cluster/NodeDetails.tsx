// The parts of /cluster?node=NAME that the page of the whole cluster lacks: the node, its graphs, and its actors.

import { useState, type PointerEvent } from "react";
import { DataTable, numberColumn, type Column } from "../../components/DataTable";
import { Notice } from "../../components/feedback";
import { Card, Properties } from "../../components/layout";
import { Time } from "../../components/values";
import { useZone } from "../../lib/settings";
import { formatTime } from "../../lib/time";
import { formatBytes, formatCount, plural } from "../../lib/units";
import {
  DAY_MS,
  forecastText,
  latency,
  percent,
  rough,
  share,
  short,
  type Actor,
  type ClusterNode,
  type Graphed,
  type Issue,
} from "./overview";
import { Condition, GraphRange, graphSpan, Message, Sparkline, VERDICTS } from "./parts";

type GraphProps = { node: ClusterNode; name: Graphed; title: string; format: (value: number) => string; note: string };

function Graph({ node, name, title, format, note }: GraphProps) {
  const zone = useZone();
  const [hover, setHover] = useState<number>();
  const { at, [name]: values = [] } = node.graphs;
  const [span, max] = [graphSpan([node]), Math.max((name === "diskUsedBytes" && node.load.diskBytes) || 0, ...values)];
  const length = span[1] - span[0];
  const clock = (time: number) =>
    formatTime(time / 1000, zone).slice(length > DAY_MS / 2 ? 5 : 11, length < 600_000 ? 19 : 16);
  const follow = ({ clientX, currentTarget }: PointerEvent) => {
    const box = currentTarget.getBoundingClientRect();
    setHover(span[0] + ((clientX - box.left) / box.width) * length);
  };
  const index = hover === undefined ? -1 : at.findIndex((time) => time >= hover);
  const value = index < 0 ? node.load[name] : values[index];
  return (
    <section className="card graph" aria-label={title}>
      <p className="dim">{title}</p>
      <p>
        <b className="figure">{value == null ? "–" : format(value)}</b>{" "}
        <span className="dim">{index < 0 ? note && `· ${note}` : `at ${clock(at[index])}`}</span>
      </p>
      {values.length > 1 && (
        <div onPointerMove={follow} onPointerLeave={() => setHover(undefined)}>
          <Sparkline at={at} values={values} span={span} max={max} />
          <small className="axis">
            <span>{clock(span[0])}</span>
            <span>0–{format(max)}</span>
            <span>{clock(span[1])}</span>
          </small>
        </div>
      )}
    </section>
  );
}

function Graphs({ node }: { node: ClusterNode }) {
  const { load, diskForecast: forecast } = node;
  const counted = (count: number | null, noun: string, verb: string) =>
    count === null ? "" : `it ${verb} ${plural(count, noun)}`;
  const partOf = (part: number | null, whole: number | null) =>
    whole ? `${percent(share(part, whole))} of ${formatBytes(whole)}` : "";
  const trend = `${forecastText(node)}${forecast ? ` by the last ${rough(forecast.measuredMs)}` : ""}`;
  const graphs: [Graphed, string, GraphProps["format"], string][] = [
    ["series", "Series", short, "in the head"],
    ["samplesPerSecond", "Samples a second", short, counted(load.targets, "target", "scrapes")],
    ["queriesPerSecond", "Queries a second", short, counted(load.ruleGroups, "rule group", "evaluates")],
    ["queryLatencyMs", "Query latency", latency, "mean of 1m"],
    ["writeLatencyMs", "Write latency", latency, "mean of 1m"],
    [
      "usedCores",
      "CPU",
      (cores) => percent(share(cores, load.cores)),
      load.cores ? `of ${plural(load.cores, "core")}` : "",
    ],
    ["memoryBytes", "Memory", formatBytes, partOf(load.memoryBytes, load.memoryLimitBytes)],
    [
      "diskUsedBytes",
      "Disk",
      formatBytes,
      load.diskBytes ? `${partOf(load.diskUsedBytes, load.diskBytes)}, ${trend}` : "",
    ],
  ];
  return (
    <div className="graphs">
      {graphs.map(([name, title, format, note]) => (
        <Graph key={name} {...{ node, name, title, format, note }} />
      ))}
    </div>
  );
}

function MayStop({ node: { mayStop, name }, url }: { node: ClusterNode; url: string }) {
  if (!mayStop) return null;
  const titles = {
    yes: `${name} may stop now`,
    afterHandover: `${name} may stop after a handover, but not just for a restart`,
    no: `${name} may not stop now`,
  };
  return (
    <Notice tone={VERDICTS[mayStop.verdict].tone} title={titles[mayStop.verdict]}>
      {mayStop.reasons.map((reason) => (
        <p key={reason}>
          <Message text={reason} />
        </p>
      ))}
      This page reserves nothing. Before you stop the node, wait for its turn:
      <pre>{`koios cluster safe-to-stop \\\n  --restart --wait=5m \\\n  --url=${url}`}</pre>
    </Notice>
  );
}

export function NodeSummary({ node, url, issues }: { node: ClusterNode; url: string; issues: Issue[] }) {
  // A node with a report tells its problems itself.
  const aboutIt = issues.filter(({ cause }) => node.noReport && cause.split(/[\s,;:]/).includes(node.name));
  return (
    <>
      <div className="columns">
        <Card title={`Node ${node.name}`} aside={<Condition node={node} />}>
          <Properties
            of={{
              State: (
                <>
                  {node.state} since <Time at={node.since} />
                  {node.departure && `; ${node.departure}`}
                </>
              ),
              Zone: node.zone,
              Addresses: `HTTP ${node.http}, gRPC ${node.grpc}`,
              Version: node.version + (node.revision && ` (${node.revision})`),
              Roles: node.roles.join(", "),
            }}
          />
        </Card>
        <div className="stack notices">
          {node.noReport && (
            <Notice
              tone={node.state === "dead" ? "bad" : "neutral"}
              title={`Figures of ${node.name} are missing: ${node.noReport}`}
            >
              {aboutIt.slice(0, 3).map(({ cause, advice }) => (
                <p key={cause}>
                  <Message text={`${cause}: ${advice}`} />
                </p>
              ))}
            </Notice>
          )}
          {node.problems.map((problem) => (
            <Notice key={problem} tone="warn">
              <Message text={problem} />
            </Notice>
          ))}
          <MayStop node={node} url={url} />
        </div>
      </div>
      {node.load.ruleGroups !== null && (
        <>
          <div className="row">
            Graphs of up to <GraphRange />
          </div>
          <Graphs node={node} />
        </>
      )}
    </>
  );
}

const COLUMNS: Column<Actor>[] = [
  { title: "Actor", cell: (actor) => actor.name, sort: (actor) => actor.name, width: "20%" },
  { ...numberColumn("Running", (actor) => actor.running), width: "8%" },
  {
    ...numberColumn("Mailbox", (actor) => actor.messages),
    width: "12%",
    cell: ({ messages, capacity }) =>
      capacity ? `${formatCount(messages)} of ${formatCount(capacity)}` : messages || "–",
  },
  { ...numberColumn("Restarts", (actor) => actor.restarts), width: "8%" },
  {
    title: "Last error",
    cell: ({ lastError, lastErrorAt }) =>
      lastError ? (
        <span className="error">
          <Time at={lastErrorAt! / 1000} /> {lastError}
        </span>
      ) : (
        <span className="dim">none</span>
      ),
  },
];

export function Actors({ node: { actors } }: { node: ClusterNode }) {
  const sorted = actors.toSorted((a, b) => b.restarts - a.restarts || +!a.capacity - +!b.capacity);
  return (
    actors.length > 0 && (
      <Card title="Actors and loops" aside={<span className="dim">Each starts again by itself after a panic.</span>}>
        <DataTable label="Actors" rows={sorted} columns={COLUMNS} size={15} rowKey={(actor) => actor.name} />
      </Card>
    )
  );
}
