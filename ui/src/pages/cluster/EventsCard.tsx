// The events of the last 30 days, with their filters. The filters also apply to the marks on the time axis.

import { Choice, FilterInput } from "../../components/inputs";
import { Card } from "../../components/layout";
import { Time } from "../../components/values";
import { setParams, useParam } from "../../lib/location";
import { formatCount } from "../../lib/units";
import { zones, type ClusterEvent, type Overview } from "./overview";
import { Message } from "./parts";

export const LEVEL = "notice";
export const LIMIT = 10;
/** The most that the API lists. */
const LIMIT_MAX = 10_000;

const LEVELS: [string, string][] = [
  ["problem", "Only problems"],
  ["notice", "Without routine"],
  ["routine", "Everything"],
];
const KINDS: Record<string, string> = {
  health: "health",
  member: "membership",
  reach: "network",
  ownership: "targets",
  data: "data",
  node: "node",
  compaction: "compaction",
};

export function EventList({
  label,
  events,
  hasKinds = true,
}: {
  label: string;
  events: ClusterEvent[];
  hasKinds?: boolean;
}) {
  return (
    <ol className="events" aria-label={label}>
      {events.map(({ at, level, kind, what, why, observer, node, term }, i) => (
        <li key={i} data-level={level}>
          <i className="mark" data-level={level} role="img" aria-label={level} />
          <Time at={at / 1000} />
          <p>
            <b>
              <Message text={what} />
            </b>{" "}
            <span className="dim">
              {(term || why) && "· "}
              <Message text={[term && `term ${term}`, why].filter(Boolean).join(": ")} />
            </span>
          </p>
          {hasKinds && (
            <small>
              {KINDS[kind] ?? kind}
              {` · ${observer === node ? "on" : "seen by"} ${observer}`}
            </small>
          )}
        </li>
      ))}
    </ol>
  );
}

export function EventsCard({ of: { history, nodes }, isOfNode }: { of: Overview; isOfNode: boolean }) {
  const [words, setWords] = useParam("words");
  const [level, setLevel] = useParam("level", LEVEL);
  const [kind, setKind] = useParam("kind");
  const [about, setAbout] = useParam("about");
  const { events, total } = history;
  const names = zones(nodes).flatMap(([, members]) => members.map((node) => node.name));
  const filters = (
    <>
      <FilterInput value={words} onChange={setWords} hint="Filter events by words" />
      <Choice label="Level of events" value={level} onChange={setLevel} options={LEVELS} />
      <Choice
        label="Kind of events"
        value={kind}
        onChange={setKind}
        options={[["", "All kinds"], ...Object.entries(KINDS)]}
      />
      {!isOfNode && (
        <Choice label="Node of events" value={about} onChange={setAbout} options={[["", "All nodes"], ...names]} />
      )}
    </>
  );
  return (
    <Card title="Events of the last 30 days" aside={filters}>
      {total ? <EventList label="Events" events={events} /> : <p className="dim">No event matches these filters.</p>}
      {events.length < Math.min(total, LIMIT_MAX) && (
        <button className="link" onClick={() => setParams({ limit: Math.min(LIMIT_MAX, 2 * events.length + 30) })}>
          Show older events ({formatCount(total - events.length)} more)
        </button>
      )}
    </Card>
  );
}
