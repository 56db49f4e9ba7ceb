// Who holds which time: events, copies, and a lane for the bucket and for each node on one axis. A click selects a time.

import { clamp, useElementSize } from "@mantine/hooks";
import { Fragment, useState, type CSSProperties, type KeyboardEvent, type MouseEvent, type ReactNode } from "react";
import { Toggle } from "../../components/inputs";
import { Card } from "../../components/layout";
import { setParams, useSearch } from "../../lib/location";
import { useZone } from "../../lib/settings";
import { formatDuration } from "../../lib/time";
import { formatBytes, plural } from "../../lib/units";
import { dayAndTime, position, ticks, timeAt } from "./axis";
import { condition, zones, type Axis, type Copies, type Lane, type Overview, type Span } from "./overview";
import { copiesText, TimePanel } from "./TimePanel";

const RANGES = { "": "All", "1h": "1h", "1d": "1d", "7d": "7d", "30d": "30d", "1y": "1y" };
/** With more nodes the lanes are lower, and then have no names unless a node matters now. */
const [FEW, MANY] = [9, 32];
/** Pixels for each label of the axis, and for that of the selected time. */
const [TICK_WIDTH, FLAG_WIDTH] = [62, 140];
const KEYS: Record<string, number> = {
  ArrowLeft: -0.01,
  ArrowRight: 0.01,
  PageDown: -0.1,
  PageUp: 0.1,
  Home: -1,
  End: 1,
};

const resolutionText = (ms: number) => (ms ? formatDuration(ms / 1000) : "raw");

/** What a span is, for the legend. */
function spanText({ kind, resolution }: Span) {
  const blocks = resolution ? `blocks at ${resolutionText(resolution)}` : "raw blocks";
  const others = {
    head: "head",
    loaded: "faint: loaded from the bucket",
    away: "may be on a node that is away",
    unknown: "no details",
  };
  return kind === "blocks" ? blocks : others[kind];
}

function place(axis: Axis, from: number, until: number) {
  const [left, right] = [position(axis, from), position(axis, until)];
  return { right: `${100 * (1 - right)}%`, width: `${100 * (right - left)}%` };
}

/** Blocks of each of the `resolutions` have their own part of the height. Without any, finer ones cover the others. */
function Spans({ lane, axis, resolutions }: { lane: Lane; axis: Axis; resolutions: number[] }) {
  const zone = useZone();
  return lane.spans
    .toSorted((a, b) => +!a.blocks - +!b.blocks || b.resolution - a.resolution)
    .map((span, i) => {
      const parts = (span.blocks && resolutions.length) || 1;
      const top = parts > 1 ? resolutions.indexOf(span.resolution) : 0;
      const size = span.blocks
        ? `, ${plural(span.blocks, "block")}${span.bytes ? `, ${formatBytes(span.bytes)}` : ""}`
        : "";
      return (
        <i
          key={i}
          className="span"
          data-kind={span.kind}
          data-resolution={resolutionText(span.resolution)}
          title={`${lane.name}: ${spanText(span).replace("faint: ", "")}${size}\n${dayAndTime(span.from, zone)} to ${dayAndTime(span.until, zone)}`}
          style={{ ...place(axis, span.from, span.until), top: `${(100 * top) / parts}%`, height: `${100 / parts}%` }}
        />
      );
    });
}

function Track({ name, kind, children, ...rest }: { name: string; kind: string; children: ReactNode }) {
  return (
    <div className="track" data-track={kind} {...rest}>
      <span title={name}>
        <bdi>{name}</bdi>
      </span>
      <div>{children}</div>
    </div>
  );
}

type PointerProps = { axis: Axis; selected: number; isChosen: boolean };

/** Lies under the lanes: the grid, the selected time, and the time under the pointer. */
function Grid({ axis, selected, isChosen, hover, width }: PointerProps & { hover?: number; width: number }) {
  const zone = useZone();
  const left = (at: number) => ({ left: `${100 * at}%` });
  const at = hover ?? position(axis, selected);
  const isOnAxis = selected >= axis.start && selected <= axis.end;
  const hasFlag = hover !== undefined || (isChosen && isOnAxis);
  const flagCenter = at * width + (0.5 - at) * FLAG_WIDTH;
  const isCovered = (at: number) => hasFlag && Math.abs(at * width - flagCenter) < (FLAG_WIDTH + TICK_WIDTH) / 2;
  return (
    <>
      {ticks(axis, Math.max(2, width / TICK_WIDTH), zone).map(({ at, text }) => (
        <span key={text + at.toFixed(1)} className="tick" style={left(at)}>
          <span hidden={isCovered(at)}>{text}</span>
        </span>
      ))}
      <span className="tick last">
        <span hidden={isCovered(1)}>{useSearch().has("end") ? "end" : "now"}</span>
      </span>
      {isChosen && isOnAxis && <span className="cursor" style={left(position(axis, selected))} />}
      {hover !== undefined && <span className="cursor hover" style={left(hover)} />}
      {hasFlag && (
        <span className="flag" style={{ ...left(at), translate: `${-100 * at}%` }}>
          {dayAndTime(hover === undefined ? selected : timeAt(axis, hover), zone)}
        </span>
      )}
    </>
  );
}

/** Takes clicks and keys. It has the state of the pointer, so that the lanes are not rendered again when that moves. */
function Surface({ children, ...props }: PointerProps & { children: ReactNode }) {
  const { axis, selected } = props;
  const zone = useZone();
  const { ref, width } = useElementSize<HTMLDivElement>();
  const [hover, setHover] = useState<number>();
  const [grid, setGrid] = useState<HTMLDivElement | null>(null);
  const under = ({ clientX }: MouseEvent) => {
    const box = grid!.getBoundingClientRect();
    return clientX >= box.left ? Math.min(1, (clientX - box.left) / box.width) : undefined;
  };
  const select = (at?: number) =>
    at !== undefined && setParams({ time: at >= 1 ? "" : Math.round(timeAt(axis, at) / 1000) });
  const onKeyDown = (event: KeyboardEvent) => {
    if (!(event.key in KEYS)) return;
    event.preventDefault();
    select(clamp(position(axis, selected) + KEYS[event.key], 0, 1));
  };
  return (
    <div
      className="lanes"
      role="slider"
      tabIndex={0}
      aria-label="Time on the axis"
      aria-valuenow={Math.round(100 * position(axis, selected))}
      aria-valuetext={dayAndTime(selected, zone)}
      onKeyDown={onKeyDown}
      onClick={(event) => select(under(event))}
      onPointerMove={(event) => setHover(event.pointerType === "mouse" ? under(event) : undefined)}
      onPointerLeave={() => setHover(undefined)}
    >
      <span className="scale-name">{axis.isLogarithmic ? "Age" : "Time"}</span>
      {children}
      <div className="grid" ref={setGrid}>
        <div ref={ref} />
        <Grid {...props} hover={hover} width={width} />
      </div>
    </div>
  );
}

function Legend({ spans, copies, hasMarks }: { spans: Span[]; copies: Copies[]; hasMarks: boolean }) {
  return (
    <div className="row key dim">
      {[...new Map(spans.map((span) => [spanText(span), span]))].map(([text, { kind, resolution }]) => (
        <span key={text}>
          <i className="span" data-kind={kind} data-resolution={kind === "blocks" && resolutionText(resolution)} />{" "}
          {text}
        </span>
      ))}
      {(["single", "missing"] as const)
        .flatMap((cover) => copies.find((part) => part.cover === cover) ?? [])
        .map((part) => (
          <span key={part.cover}>
            <i data-cover={part.cover} /> {copiesText(part)}
          </span>
        ))}
      {hasMarks &&
        ["notice", "problem"].map((level) => (
          <span key={level}>
            <i className="mark" data-level={level} /> {level === "notice" ? "event" : level}
          </span>
        ))}
    </div>
  );
}

export function Holdings({ of: { holdings, nodes, sites } }: { of: Overview }) {
  const { axis, lanes, copies, marks, selected } = holdings;
  const search = useSearch();
  const zone = useZone();
  const isChosen = !!search.get("time");
  const spans = lanes.flatMap((lane) => lane.spans);
  const resolutions = [...new Set(spans.map((span) => span.resolution))].sort((a, b) => a - b);
  const answerers = new Set(isChosen ? selected.answerers.map(({ node }) => node) : []);
  const longest = Math.max(8, ...lanes.map((lane) => lane.name.length));
  const byZone = zones(nodes);
  const nodeTrack = (node: (typeof nodes)[0]) => {
    const lane = lanes.find((lane) => !lane.isBucket && lane.name === node.name);
    const { tone } = condition(node);
    const isNamed = nodes.length <= MANY || tone === "bad" || (answerers.has(node.name) && answerers.size <= FEW);
    const marked = { "data-answers": answerers.has(node.name), "data-tone": tone === "bad" ? tone : undefined };
    return (
      <Track key={node.name} name={node.name} kind={isNamed ? "node" : "nameless"} {...marked}>
        {lane && <Spans lane={lane} axis={axis} resolutions={nodes.length > FEW ? [] : resolutions} />}
      </Track>
    );
  };
  const ranges = Object.entries(RANGES).map(([range, text]) => (
    <Toggle key={range} value={(search.get("range") ?? "") === range} onChange={() => setParams({ range, end: "" })}>
      {text}
    </Toggle>
  ));
  return (
    <Card title="Who holds which time" aside={<div className="joined">{ranges}</div>}>
      <div
        className="holdings"
        data-many={nodes.length > FEW}
        data-few={lanes.length <= 3}
        style={{ "--longest": longest } as CSSProperties}
      >
        <div className="stack tight">
          <Surface axis={axis} selected={selected.time} isChosen={isChosen}>
            <Track name="Events" kind="events">
              {marks.map(({ count, event }) => (
                <i
                  key={event.at}
                  className="mark"
                  data-level={event.level}
                  style={{ left: `${100 * position(axis, event.at)}%` }}
                  title={`${dayAndTime(event.at, zone)}: ${event.what}${count > 1 ? `, and ${count - 1} more` : ""}`}
                />
              ))}
            </Track>
            <Track name="Copies" kind="copies">
              {copies.map((part, i) => (
                <span
                  key={i}
                  data-cover={part.cover}
                  style={place(axis, part.from, part.until)}
                  title={copiesText(part)}
                >
                  <span>{copiesText(part)}</span>
                </span>
              ))}
            </Track>
            {lanes
              .filter((lane) => lane.isBucket)
              .map((lane) => (
                <Track key={lane.name} name={lane.name.replace("b", "B")} kind="bucket">
                  <Spans lane={lane} axis={axis} resolutions={resolutions} />
                </Track>
              ))}
            {byZone.map(([name, members]) => (
              <Fragment key={name}>
                {nodes.length > FEW && byZone.length > 1 && <p className="zone">Zone {name}</p>}
                {members.map(nodeTrack)}
              </Fragment>
            ))}
          </Surface>
          <Legend spans={spans} copies={copies} hasMarks={marks.length > 0} />
        </div>
        <TimePanel of={selected} isChosen={isChosen} hasSites={!!sites?.length} />
      </div>
    </Card>
  );
}
