// The top of the cluster page: the health with its fix, and one figure for each part below.

import type { ReactNode } from "react";
import type { Tone } from "../../components/feedback";
import { Disclosure, Hint } from "../../components/layout";
import { formatBytes, plural } from "../../lib/units";
import {
  condition,
  diskShare,
  diskTone,
  forecastText,
  nodeHref,
  percent,
  rough,
  short,
  sum,
  zones,
  type Issue,
  type Overview,
} from "./overview";
import { Message, NodeLink, Sign, SIGNS } from "./parts";

const TONES = { healthy: "good", degraded: "warn", broken: "bad" } as const;
/** Issues after the first that are shown without a click. */
const ISSUES_SHOWN = 3;
/** A long headline ends at a colon. The rest, such as the error of a rule, gets one small line that can be opened. */
const LONG_HEADLINE = /^(?=.{120})(.{50,}?): (.+)/s;

function Issues({ of }: { of: Issue[] }) {
  return of.map(({ level, cause, advice }, i) => (
    <p key={i} className="issue">
      <Sign tone={level === "healthy" ? "neutral" : TONES[level]} />
      <span>
        <Message text={cause} />
        <span className="dim">
          : <Message text={advice} />
        </span>
      </span>
    </p>
  ));
}

export function Verdict({ of: { health } }: { of: Overview }) {
  // The sentence has the worst issue and the dead nodes, each with its advice.
  const isNamed = ({ cause, advice }: Issue) => health.sentence.includes(`${cause}: ${advice}`);
  const [named, further] = [health.issues.filter(isNamed), health.issues.filter((issue) => !isNamed(issue))];
  const sentence = named.reduce(
    (text, { cause, advice }) => text.replace(`${cause}: ${advice}`, () => cause),
    health.sentence,
  );
  const end = named.length ? sentence.indexOf(named[0].cause) + named[0].cause.length : sentence.length;
  const [, start = sentence.slice(0, end), details] = LONG_HEADLINE.exec(sentence.slice(0, end)) ?? [];
  const headline = start + sentence.slice(end);
  const hidden = further.slice(ISSUES_SHOWN);
  return (
    <section className="verdict" aria-label="Health">
      <div className={TONES[health.level]}>
        <Sign tone={TONES[health.level]} />
        <div className="grow">
          <p className="lead">
            <b>{health.level}</b>: <Message text={headline} />
          </p>
          {named.map(({ cause, advice }) => (
            <p key={cause}>
              <b>What to do{named.length > 1 && /^\S+ is dead/.test(cause) && ` about ${cause.split(" ")[0]}`}:</b>{" "}
              <Message text={advice} />
            </p>
          ))}
          {details && (
            <Disclosure
              title={
                <>
                  Details
                  <Hint>
                    <Message text={details} />
                  </Hint>
                </>
              }
            >
              <Message text={details} />
            </Disclosure>
          )}
        </div>
      </div>
      {further.length > 0 && (
        <div className="stack tight">
          <Issues of={further.slice(0, ISSUES_SHOWN)} />
          {hidden.length > 0 && (
            <Disclosure title={`${hidden.length} more`}>
              <Issues of={hidden} />
            </Disclosure>
          )}
        </div>
      )}
    </section>
  );
}

type TileProps = { title: string; value: ReactNode; tone?: Tone; children: ReactNode };

function Tile({ title, value, tone, children }: TileProps) {
  return (
    <section className="card" aria-label={title}>
      <p className="dim">{title}</p>
      <p className="figure" data-tone={tone}>
        {value}
      </p>
      <div className="dim">{children}</div>
    </section>
  );
}

function NodesTile({ of: { nodes } }: { of: Overview }) {
  const ready = nodes.filter((node) => node.state === "ready").length;
  const present = nodes.filter((node) => node.state !== "left").length;
  return (
    <Tile title="Ready nodes" value={`${ready} of ${present}`} tone={ready < present ? "bad" : undefined}>
      <div className="squares" data-many={nodes.length > 12}>
        {zones(nodes).map(([zone, members]) => (
          <span key={zone}>
            {members.map((node) => {
              const { tone, text } = condition(node);
              // The table below has the same links, for keyboards and screen readers.
              return (
                <a
                  key={node.name}
                  href={nodeHref(node.name)}
                  title={`${node.name} in zone ${zone}: ${text}`}
                  data-tone={tone}
                  tabIndex={-1}
                  aria-hidden
                >
                  {tone === "good" ? "" : SIGNS[tone]}
                </a>
              );
            })}
          </span>
        ))}
      </div>
    </Tile>
  );
}

function DiskTile({ of: { nodes } }: { of: Overview }) {
  const known = nodes.filter((node) => diskShare(node) >= 0);
  const fullest = known.toSorted((a, b) => diskShare(b) - diskShare(a))[0];
  const left = (node: typeof fullest) => node.diskForecast?.fullInMs ?? Number.MAX_VALUE;
  const first = known.toSorted((a, b) => left(a) - left(b))[0];
  return (
    <Tile title="Fullest disk" value={fullest ? percent(diskShare(fullest)) : "–"} tone={fullest && diskTone(fullest)}>
      {fullest ? (
        <>
          <NodeLink name={fullest.name} />:{" "}
          {left(fullest) < Number.MAX_VALUE
            ? forecastText(fullest)
            : `${formatBytes(fullest.load.diskBytes! - fullest.load.diskUsedBytes!)} free`}
          {left(first) < left(fullest) && diskTone(first) && (
            <p data-tone={diskTone(first)}>
              <NodeLink name={first.name} /> is {forecastText(first)}
            </p>
          )}
        </>
      ) : (
        "no node has told yet"
      )}
    </Tile>
  );
}

function DataTile({ of: { holdings } }: { of: Overview }) {
  const has = (cover: string) => holdings.copies.some((copies) => copies.cover === cover);
  const starts = holdings.lanes
    .flatMap((lane) => lane.spans)
    .filter((span) => span.blocks || span.kind === "head")
    .map((span) => span.from);
  const oldest = starts.reduce((a, b) => Math.min(a, b), Infinity);
  const [value, tone] = has("missing")
    ? ["may be missing", "bad" as const]
    : has("single")
      ? [has("covered") ? "partly 1 copy" : "1 copy", "warn" as const]
      : [has("unknown") ? "partly not known" : has("covered") ? "complete" : "none yet"];
  const age = rough(holdings.axis.end - (holdings.axis.isLogarithmic ? oldest : holdings.axis.start));
  return (
    <Tile title="Data" value={value} tone={tone}>
      {!starts.length
        ? "nothing is stored"
        : holdings.axis.isLogarithmic
          ? `reaches back ${age}`
          : `in the ${age} shown`}
    </Tile>
  );
}

function CompactionTile({ of: { compaction } }: { of: Overview }) {
  const count = (state: string) => compaction.groups.filter((group) => group.state === state).length;
  const [running, waiting] = [count("running"), count("waiting")];
  const groups = compaction.groups.filter((group) => group.backlog.blocks).length + compaction.omittedGroups;
  const hasFailed = compaction.results[0]?.level === "problem";
  const value = running ? `${running} running` : waiting ? `${waiting} waiting` : "idle";
  return (
    <Tile title="Compaction" value={value} tone={hasFailed ? "warn" : undefined}>
      {hasFailed
        ? "the last run failed"
        : running && waiting
          ? `${plural(waiting, "group")} waiting`
          : groups
            ? `${plural(groups, "group")} of blocks`
            : "no groups yet"}
    </Tile>
  );
}

export function Tiles({ of }: { of: Overview }) {
  return (
    <div className="tiles" data-many={of.nodes.length > 36}>
      <NodesTile of={of} />
      <Tile title="Samples a second" value={short(sum(of.nodes, "samplesPerSecond"))}>
        {short(sum(of.nodes, "series"))} series{of.nodes.length > 1 && " with copies"}
      </Tile>
      <DiskTile of={of} />
      <DataTile of={of} />
      <CompactionTile of={of} />
    </div>
  );
}
