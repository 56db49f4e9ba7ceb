// /targets: the targets of each job, who scrapes them, and why those that are down are down. These come first.

import { href } from "../../api/client";
import type { Target, Targets } from "../../api/types";
import { REFRESH_MS } from "../../api/useLoad";
import { DataTable, Paged } from "../../components/DataTable";
import { Loaded, Notice } from "../../components/feedback";
import { Disclosure } from "../../components/layout";
import { ExternalLink, LabelList, State, Time } from "../../components/values";
import { groupBy, queryLink, selector } from "../../lib/labels";
import { formatSeconds } from "../../lib/units";
import { useListFilter } from "../useListFilter";
import { diagnose } from "./diagnose";
import { NO_JOBS, useJobs } from "./jobs";

const STATES = { down: "Down", unknown: "Unknown", up: "Up" };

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
            <div className="stack tight">
              <ExternalLink to={t.globalUrl}>{t.scrapeUrl}</ExternalLink>
              <LabelList of={t.labels} />
            </div>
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

export function TargetsPage() {
  const { targets, jobs, choice } = useJobs("active", REFRESH_MS);
  const filter = useListFilter("health", STATES);
  const list = ({ activeTargets }: Targets) => {
    if (!jobs.length) return NO_JOBS;
    const found = activeTargets.filter(
      (t) => filter.allows(t.health) && filter.matches(t.labels, `${t.scrapeUrl} ${t.scrapePool} ${t.lastError}`),
    );
    const byJob = groupBy(
      found.sort((a, b) => +(b.health === "down") - +(a.health === "down")),
      (t) => t.scrapePool,
    );
    if (!filter.isActive) jobs.forEach((job) => byJob.has(job) || byJob.set(job, []));
    return (
      <>
        <div className="row">
          {choice}
          {filter.controls(activeTargets.map((t) => t.health))}
        </div>
        <Paged items={[...byJob]} size={20}>
          {(shown) =>
            shown.map(([job, own]) => (
              <Disclosure
                key={job}
                className="card"
                open
                title={
                  <>
                    <h2 className="grow">{job}</h2>
                    {Object.keys(STATES).map((state) => (
                      <State key={state} of={state} count={own.filter((t) => t.health === state).length} />
                    ))}
                  </>
                }
              >
                {own.length ? (
                  <TargetTable targets={own} />
                ) : (
                  <p>
                    This job has no targets.{" "}
                    <a href={href("service-discovery", { pool: job })}>See whether any were discovered and dropped.</a>
                  </p>
                )}
              </Disclosure>
            ))
          }
        </Paged>
      </>
    );
  };
  return <Loaded from={targets}>{list}</Loaded>;
}
