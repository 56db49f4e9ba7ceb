// Where an answer came from, what each source cost, and which part may be incomplete.

import { href, type QueryAnswer } from "../api/client";
import type { Source } from "../api/types";
import { DataTable, numberColumn, textColumn } from "../components/DataTable";
import { Notice } from "../components/feedback";
import { Disclosure, Properties } from "../components/layout";
import { Badge, Time } from "../components/values";
import { formatBytes, formatSeconds, plural } from "../lib/units";

const KINDS: Record<string, string> = {
  head: "Head (recent samples)",
  blocks: "Blocks in the bucket",
  bucket: "Head and the node's own blocks",
  pushdown: "Computed where the data is",
  endpoints: "External stores",
  site: "Computed at the site",
  cache: "Result cache",
};

const isSite = (source: Source) => source.kind === "site";
const countAnswering = (sources: Source[]) => new Set(sources.filter((one) => !one.error).map((one) => one.node)).size;

function describe({ kind, blocks, error }: Source) {
  const title = KINDS[kind] ?? kind;
  return (
    <>
      {blocks.length ? (
        <Disclosure title={`${title}: ${plural(blocks.length, "block")}`}>
          <span className="labels">
            {blocks.map((ulid) => (
              <a key={ulid} href={href("blocks", { block: ulid })}>
                {ulid}
              </a>
            ))}
          </span>
        </Disclosure>
      ) : (
        title
      )}
      {error && <Notice tone="warn">{error}</Notice>}
    </>
  );
}

export function SourceTable({ sources }: { sources: Source[] }) {
  return (
    sources.length > 0 && (
      <DataTable<Source>
        label="Sources"
        rows={sources}
        columns={[
          textColumn(sources.some(isSite) ? "Node or site" : "Node", (source) => source.node),
          { title: "Source", cell: describe },
          numberColumn("Requests", (source) => source.requests),
          numberColumn("Series", (source) => source.series),
          numberColumn("Size", (source) => source.bytes, formatBytes),
          numberColumn("Time", (source) => source.seconds, formatSeconds),
        ]}
      />
    )
  );
}

export function Fallbacks({ stats }: Pick<QueryAnswer, "stats">) {
  return (
    stats?.fallbacks && (
      <p className="dim">All copies were fetched instead of a pushdown: {stats.fallbacks.join("; ")}</p>
    )
  );
}

export function Origin({ answer }: { answer: QueryAnswer }) {
  // A downstream Prometheus or Thanos does not say it.
  if (!answer.stats?.sources) return null;
  const { timings, samples, sources, missing = [], cache } = answer.stats;
  const sites = countAnswering(sources.filter(isSite));
  const summary = [
    plural(answer.series.length, "series"),
    formatSeconds(timings.execTotalTime),
    `${plural(samples.samplesRead, "sample")} read`,
    plural(countAnswering(sources) - sites, "node"),
    ...(sites ? [plural(sites, "site")] : []),
  ];
  return (
    <Disclosure
      className="origin"
      title={
        <>
          <span className="grow">Where this answer came from</span>
          <span className="dim">{summary.join(" · ")}</span>
          <Badge tone={missing.length ? "warn" : "good"}>{missing.length ? "may be incomplete" : "complete"}</Badge>
        </>
      }
    >
      {missing.map(({ from, until, nodes, reason }, i) => (
        <p key={i}>
          Missing from <Time at={from} /> to <Time at={until} />
          {nodes.some((node) => !` ${reason} `.includes(` ${node} `)) && `, data of ${nodes.join(", ")}`}: {reason}
        </p>
      ))}
      <SourceTable sources={sources} />
      <Fallbacks stats={answer.stats} />
      <Properties
        of={{
          Time: `${formatSeconds(timings.execQueueTime)} waiting, ${formatSeconds(timings.queryPreparationTime)} fetching, ${formatSeconds(timings.innerEvalTime)} evaluating`,
          Memory: `at most ${plural(samples.peakSamples, "sample")} at once`,
          "Result cache":
            cache &&
            (cache.bypassed ? `not used: ${cache.bypassed}` : `${cache.cachedSteps} of ${plural(cache.steps, "step")}`),
        }}
      />
    </Disclosure>
  );
}
