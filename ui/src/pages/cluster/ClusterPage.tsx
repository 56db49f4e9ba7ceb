// /cluster: the whole cluster, or with ?node= one node of it. Each refresh is one request.

import { Button } from "@mantine/core";
import { useEffect, useMemo, useState } from "react";
import { get } from "../../api/client";
import { useLoad } from "../../api/useLoad";
import { Loaded, Notice } from "../../components/feedback";
import { Card, Properties } from "../../components/layout";
import { useSearch } from "../../lib/location";
import { now } from "../../lib/time";
import { CompactionCard } from "./CompactionCard";
import { EventsCard, LEVEL, LIMIT } from "./EventsCard";
import { Holdings } from "./Holdings";
import { Actors, NodeSummary } from "./NodeDetails";
import { NodeTable } from "./NodeTable";
import { nodeUrl, type Overview } from "./overview";
import { Message } from "./parts";
import { SitesCard } from "./SitesCard";
import { Tiles, Verdict } from "./Summary";

/** Parameters of the page that the API takes unchanged. */
const PARAMETERS = ["node", "range", "end", "time", "kind", "about", "words"];
/** The node asks the others at most every 2 s. */
const REFRESH_MS = 2000;
/** Data of this age no longer counts as the present, seconds. */
const STALE = 15;

function useAge(value: unknown): number {
  const received = useMemo(now, [value]);
  const [, tick] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => tick((n) => n + 1), 1000);
    return () => clearInterval(timer);
  }, []);
  return Math.floor(now() - received);
}

/** The same page on other nodes, for when the one that served it is gone. */
function OtherNodes({ of }: { of: Overview }) {
  const others = of.nodes.filter((node) => node.state === "ready" && node.name !== of.observer).slice(0, 5);
  return (
    others.length > 0 && (
      <p className="row">
        Open this page on
        {others.map((node) => (
          <a key={node.name} href={`${nodeUrl(of, node)}/cluster${location.search}`}>
            {node.name}
          </a>
        ))}
      </p>
    )
  );
}

/** It counts the seconds by itself, so that the page is not rendered again for that. */
function Freshness({ of, hasFailed }: { of: Overview; hasFailed: boolean }) {
  const age = useAge(of);
  const isStale = hasFailed || age >= STALE;
  return (
    <div className="freshness stack tight" data-stale={isStale}>
      <p className="dim">
        {of.cluster} · served by {of.observer} · updated {age} s ago
      </p>
      {isStale && !hasFailed && (
        <Notice tone="bad" title="The data below is out of date">
          {of.observer} does not answer.
          <Button onClick={() => location.reload()}>Try again</Button>
        </Notice>
      )}
      {isStale && <OtherNodes of={of} />}
    </div>
  );
}

function Settings({ of: { observer, agreement, configuration, security } }: { of: Overview }) {
  const lines = (all: (string | undefined)[]) =>
    all.map((line) => (
      <p key={line}>
        <Message text={line ?? ""} />
      </p>
    ));
  return (
    <Card title={`What ${observer} says of its setup`}>
      <Properties
        of={{
          Membership: agreement.line,
          Configuration: lines([configuration?.from, ...(configuration?.lines ?? [])]),
          Security: lines(security?.lines ?? []),
        }}
      />
    </Card>
  );
}

function LiveCluster({ search }: { search: URLSearchParams }) {
  const params = {
    ...Object.fromEntries(PARAMETERS.map((name) => [name, search.get(name) ?? ""])),
    level: search.get("level") ?? LEVEL,
    limit: search.get("limit") ?? LIMIT,
  };
  const load = useLoad(params, (init) => get<Overview>("cluster/overview", params, init), REFRESH_MS);
  const isOfNode = !!search.get("node");
  return (
    <>
      {isOfNode && (
        <p>
          <a href="cluster">← All nodes</a>
        </p>
      )}
      <Loaded from={load}>
        {(overview) => (
          <>
            <Freshness of={overview} hasFailed={!!load.error} />
            <div id="cluster" className="stack">
              {isOfNode ? (
                <NodeSummary
                  node={overview.nodes[0]}
                  url={nodeUrl(overview, overview.nodes[0])}
                  issues={overview.health.issues}
                />
              ) : (
                <>
                  <Verdict of={overview} />
                  <Tiles of={overview} />
                  <NodeTable of={overview} />
                  <SitesCard sites={overview.sites} />
                </>
              )}
              <Holdings of={overview} />
              <CompactionCard of={overview} isOfNode={isOfNode} />
              <EventsCard of={overview} isOfNode={isOfNode} />
              {isOfNode ? <Actors node={overview.nodes[0]} /> : <Settings of={overview} />}
            </div>
          </>
        )}
      </Loaded>
    </>
  );
}

export function ClusterPage() {
  const search = useSearch();
  return <LiveCluster key={search.get("node")} search={search} />;
}
