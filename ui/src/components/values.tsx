// Small displays of one value: a state, labels, a time, a link, an expression.

import { highlightCode } from "@lezer/highlight";
import { parser } from "@prometheus-io/lezer-promql";
import { memo, type ReactNode } from "react";
import type { Labels } from "../api/types";
import { highlighter } from "../lib/highlight";
import { labelName, quote } from "../lib/labels";
import { useZone } from "../lib/settings";
import { formatDuration, formatTime, isTime, now } from "../lib/time";
import type { Tone } from "./feedback";

export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ReactNode }) {
  return <span className={`badge ${tone}`}>{children}</span>;
}

const TONES: Record<string, Tone> = {
  up: "good",
  ok: "good",
  inactive: "good",
  active: "good",
  pending: "warn",
  waiting: "warn",
  down: "bad",
  err: "bad",
  firing: "bad",
};

/** The state of a target, rule, alert or query. */
export function State({ of, count }: { of: string; count?: number }) {
  return (
    count !== 0 && (
      <Badge tone={TONES[of]}>
        {count} {of === "err" ? "failing" : of}
      </Badge>
    )
  );
}

export function LabelList({ of = {} }: { of?: Labels }) {
  return (
    <span className="labels">
      {Object.entries(of).map(([name, value]) => (
        <span key={name}>
          <span className="dim">{labelName(name)}=</span>
          {quote(value)}
        </span>
      ))}
    </span>
  );
}

/** Unix seconds or RFC 3339, in the zone that the user chose. With `ago`, the age; the time is then its tooltip. */
export function Time({ at, ago }: { at: number | string; ago?: boolean }) {
  const zone = useZone();
  const seconds = typeof at === "string" ? Date.parse(at) / 1000 : at;
  if (!isTime(seconds)) return <span className="dim">{ago ? "never" : "none"}</span>;
  const text = formatTime(seconds, zone);
  const age = formatDuration(Math.max(0, Math.round(now() - seconds)), 2);
  return (
    <time dateTime={new Date(seconds * 1000).toISOString()} title={`${text} ${zone}`}>
      {ago ? `${age} ago` : text}
    </time>
  );
}

/** Users' text becomes a link only if it is an HTTP URL. */
export function ExternalLink({ to, children = to }: { to: string; children?: ReactNode }) {
  return /^https?:\/\/\S+$/.test(to) ? (
    <a href={to} target="_blank" rel="noreferrer">
      {children}
    </a>
  ) : (
    children
  );
}

export const Expr = memo(({ text }: { text: string }) => {
  const parts: ReactNode[] = [];
  const add = (part: string, classes: string) =>
    parts.push(
      classes ? (
        <span key={parts.length} className={classes}>
          {part}
        </span>
      ) : (
        part
      ),
    );
  highlightCode(text, parser.parse(text), highlighter, add, () => parts.push("\n"));
  return <code className="expr">{parts}</code>;
});

export function Meter({ share }: { share: number }) {
  return (
    <span className="meter">
      <i style={{ width: `${100 * share || 0}%` }} />
    </span>
  );
}
