// /targets: the targets of each job, who scrapes them, and why those that are down are down. These come first.

import { href } from "../../api/client";
import type { Target } from "../../api/types";
import { REFRESH_MS } from "../../api/useLoad";
import { DataTable, Paged } from "../../components/DataTable";
import { Loaded, Notice } from "../../components/feedback";
import { Disclosure, Hint } from "../../components/layout";
import { ExternalLink, LabelList, State, Time } from "../../components/values";
import { groupBy, queryLink, selector } from "../../lib/labels";
import { formatSeconds } from "../../lib/units";
import { useFolding } from "../useFolding";
import { useListFilter } from "../useListFilter";
import { diagnose } from "./diagnose";
import { NO_JOBS, useJobs } from "./jobs";

const STATES = { down: "Down", unknown: "Unknown", up: "Up" };
/** So many targets are shown without a click. */
const OPEN_MAX = 20;

function problem(target: Target) {
  const failing = target.scrapers?.find((scraper) => scraper.health === "down");
  const error = target.lastError || failing?.lastError;
  if (!error) return null;
  return (
    <Notice tone="warn">
      {target.health !== "unknown" && (
        <strong>
          {!target.lastError && `Only from ${failing!.node}: `}
          {diagnose(target, error)}
        </strong>
      )}
      <code>{error}</code>
    </Notice>
  );
}

export function TargetTable({ targets }: { targets: Target[] }) {
  const links = ({ labels, scrapePool }: Target) => (
    <span className="row">
      <a href={queryLink(selector({ ...labels, __name__: "up" }))}>History</a>
      <a href={href("cardinality", { match: selector(labels) })}>Metrics</a>
      <a href={href("service-discovery", { pool: scrapePool, search: selector({ instance: labels.instance }) })}>
        Discovery
      </a>
    </span>
  );
  return (
    <DataTable
      label="Targets"
      rows={targets}
      below={problem}
      size={20}
      columns={[
        {
          title: "Endpoint",
          width: "47%",
          sort: (t) => t.scrapeUrl,
          cell: (t) => (
            <>
              <p>
                <ExternalLink to={t.globalUrl}>{t.scrapeUrl}</ExternalLink>
              </p>
              <LabelList of={t.labels} />
            </>
          ),
        },
        { title: "State", width: "8%", sort: (t) => t.health, cell: (t) => <State of={t.health} /> },
        {
          title: "Last scrape",
          width: "14%",
          sort: (t) => t.lastScrapeDuration,
          cell: (t) => (
            <>
              <Time ago at={t.lastScrape} />
              <p className="dim">took {formatSeconds(t.lastScrapeDuration)}</p>
            </>
          ),
        },
        {
          title: "Scraped by",
          cell: (t) => (
            <>
              {t.scrapers
                ?.map((scraper) => scraper.node)
                .sort()
                .join(", ") ?? "–"}
              <p className="dim" title={`Timeout ${t.scrapeTimeout}`}>
                every {t.scrapeInterval}
              </p>
            </>
          ),
        },
        { title: "More", width: "19%", cell: links },
      ]}
    />
  );
}

function Job({ name, targets, open }: { name: string; targets: Target[]; open: boolean }) {
  const down = targets.find((t) => t.health === "down");
  return (
    <Disclosure
      className="fold"
      open={open}
      title={
        <>
          <h2>{name}</h2>
          <Hint>{down ? diagnose(down, down.lastError) : !targets.length && "no targets"}</Hint>
          {Object.keys(STATES).map((state) => (
            <State key={state} of={state} count={targets.filter((t) => t.health === state).length} />
          ))}
        </>
      }
    >
      {targets.length ? (
        <TargetTable targets={targets} />
      ) : (
        <p>
          This job has no targets.{" "}
          <a href={href("service-discovery", { pool: name })}>See whether any were discovered and dropped.</a>
        </p>
      )}
    </Disclosure>
  );
}

export function TargetsPage() {
  const { targets, jobs, choice } = useJobs("active", REFRESH_MS);
  const filter = useListFilter("health", STATES);
  const all = targets.value?.data.activeTargets ?? [];
  const found = all.filter(
    (t) =>
      filter.allows(t.health) &&
      filter.matches(
        t.labels,
        `${t.scrapeUrl} ${t.scrapePool} ${t.lastError} ${t.scrapers?.map((one) => one.node) ?? ""}`,
      ),
  );
  const byJob = groupBy(
    found.sort((a, b) => +(b.health === "down") - +(a.health === "down")),
    (t) => t.scrapePool,
  );
  const folding = useFolding(byJob.size === 1 || found.length <= OPEN_MAX, targets.loading);
  if (!filter.isActive) jobs.forEach((job) => byJob.has(job) || byJob.set(job, []));
  const list = (
    <>
      <div className="row">
        {choice}
        {filter.controls(all.map((t) => t.health))}
        {folding.controls}
      </div>
      <Paged items={[...byJob]}>
        {(shown) => (
          <div className="card folds" key={folding.key}>
            {shown.map(([job, own]) => (
              <Job key={job} name={job} targets={own} open={folding.open} />
            ))}
          </div>
        )}
      </Paged>
    </>
  );
  return <Loaded from={targets}>{() => (jobs.length ? list : NO_JOBS)}</Loaded>;
}
