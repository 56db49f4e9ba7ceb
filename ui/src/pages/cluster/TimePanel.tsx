// Who would answer for the time that is selected on the axis, or for the present.

import { href } from "../../api/client";
import { Notice } from "../../components/feedback";
import { TimeInput } from "../../components/inputs";
import { Badge, Time } from "../../components/values";
import { setParams } from "../../lib/location";
import { useZone } from "../../lib/settings";
import { formatTime } from "../../lib/time";
import { dayAndTime } from "./axis";
import type { Copies, Explanation } from "./overview";
import { Message, NodeLink } from "./parts";

/** Nodes that are named for each kind of source. */
const NAMED_MAX = 12;
const TONES = { none: "neutral", unknown: "neutral", covered: "good", single: "warn", missing: "bad" } as const;

export function copiesText({ cover, inBucket }: Copies) {
  const covered = inBucket ? "in the bucket" : "2 or more copies";
  return { none: "no data", unknown: "not known", covered, single: "1 copy", missing: "may be missing" }[cover];
}

export function TimePanel({ of, isChosen, hasSites }: { of: Explanation; isChosen: boolean; hasSites: boolean }) {
  const zone = useZone();
  const { time, answerers, copies, warnings, events } = of;
  const readers = (reads: string) => answerers.filter((one) => one.reads === reads).map((one) => one.node);
  const moment = formatTime(time / 1000, "UTC");
  return (
    <section className="answer stack tight" aria-label="Who would answer">
      <h3>{isChosen ? dayAndTime(time, zone) : "Now"}</h3>
      <p>
        <Badge tone={TONES[copies.cover]}>{copiesText(copies)}</Badge>{" "}
        {copies.nodes > 0 && (
          <span className="dim">{copies.nodes > 1 ? `${copies.nodes} nodes have data` : "1 node has data"}</span>
        )}
      </p>
      {copies.cause && !warnings.length && (
        <p className="dim">
          Because <Message text={copies.cause} />.
        </p>
      )}
      {warnings.slice(0, 2).map((warning) => (
        <Notice key={warning} tone="bad">
          <Message text={warning} />
        </Notice>
      ))}
      <h4>{hasSites ? "In this cluster, a" : "A"} query is answered by</h4>
      {!answerers.length && <p className="dim">nobody: no running node has data of this time.</p>}
      {[...new Set(answerers.map((one) => one.reads))].map((reads) => (
        <p key={reads} className="readers">
          {readers(reads)
            .slice(0, NAMED_MAX)
            .map((node) => (
              <NodeLink key={node} name={node} />
            ))}
          <span className="dim">
            {readers(reads).length > NAMED_MAX && `and ${readers(reads).length - NAMED_MAX} more, `}
            {readers(reads).length > 1 && "each "}from {reads}
          </span>
        </p>
      ))}
      {isChosen && events.length > 0 && <h4>Events near this time</h4>}
      {isChosen &&
        events.map((event, i) => (
          <p key={i} className="nearby" data-tone={event.level === "problem" ? "bad" : undefined}>
            <Time at={event.at / 1000} /> <Message text={event.what} />
          </p>
        ))}
      <TimeInput
        label="Time"
        value={isChosen ? time / 1000 : undefined}
        step={3600}
        onChange={(time) => setParams({ time: time ?? "" })}
      />
      {isChosen ? (
        <a href={href("query", { "g0.expr": "count(up)", "g0.tab": "table", "g0.end_input": moment })}>
          Query this time
        </a>
      ) : (
        <p className="dim">Click on the lanes, or enter a time.</p>
      )}
    </section>
  );
}
