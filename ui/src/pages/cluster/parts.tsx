// Small displays that the cluster page and the page of a node share.

import type { ReactNode } from "react";
import type { Tone } from "../../components/feedback";
import { Choice } from "../../components/inputs";
import { Badge } from "../../components/values";
import { setParams, useSearch } from "../../lib/location";
import { useZone } from "../../lib/settings";
import { localizeTimes } from "../../lib/time";
import { condition, nodeHref, type ClusterNode } from "./overview";

/** No state is told by its color alone. */
export const SIGNS: Record<Tone, string> = { good: "✓", warn: "!", bad: "✕", neutral: "–" };

export const Sign = ({ tone }: { tone: Tone }) => (
  <i className="sign" data-tone={tone} aria-hidden>
    {SIGNS[tone]}
  </i>
);

/** A message of a node, with its times in the user's zone. */
export const Message = ({ text }: { text: string }) => localizeTimes(text, useZone());

export const NodeLink = ({ name, children = name }: { name: string; children?: ReactNode }) => (
  <a href={nodeHref(name)}>{children}</a>
);

export function Condition({ node }: { node: ClusterNode }) {
  const { tone, text } = condition(node);
  return <Badge tone={tone}>{text}</Badge>;
}

export const VERDICTS = {
  yes: { tone: "good", text: "yes" },
  afterHandover: { tone: "warn", text: "after a handover" },
  no: { tone: "bad", text: "no" },
} as const;

export function Bar({ share, tone }: { share: number; tone?: Tone }) {
  return (
    <span className="bar" data-tone={tone}>
      <i style={{ width: `${Math.min(100, 100 * share) || 0}%` }} />
    </span>
  );
}

/** Values that are further apart than this belong to two processes, milliseconds. */
function gapMs(at: number[]) {
  const steps = at.slice(1).map((time, i) => time - at[i]);
  return 2.5 * Math.max(60_000, steps.sort((a, b) => a - b)[steps.length >> 1]);
}

/** The graphs have the range of the lanes, up to a week. */
export function GraphRange() {
  const range = useSearch().get("range") || "1h";
  const onChange = (range: string) => setParams({ range: range === "1h" ? "" : range, end: "" });
  return <Choice label="Range of the graphs" value={range} onChange={onChange} options={["1h", "1d", "7d"]} />;
}

/** The times that the graphs of all these nodes have in common. */
export function graphSpan(nodes: ClusterNode[]): [number, number] {
  const times = nodes.flatMap(({ graphs: { at } }) => (at.length ? [at[0], at.at(-1)!] : []));
  return [Math.min(...times), Math.max(...times)];
}

type GraphProps = { at: number[]; values?: number[]; span: [number, number]; max: number };

/** An area from 0 to `max`. It takes its size from the styles. */
export function Sparkline({ at, values = [], span: [start, end], max }: GraphProps) {
  const runs: [x: string, y: string][][] = [];
  const gap = gapMs(at);
  at.slice(0, values.length).forEach((time, i) => {
    if (!(time - at[i - 1] <= gap)) runs.push([]);
    const [x, y] = [(100 * (time - start)) / (end - start || 1), 96 - (90 * values[i]) / (max || 1)];
    runs.at(-1)!.push([x.toFixed(1), y.toFixed(1)]);
  });
  const line = (run: (typeof runs)[0]) => `M${run.join("L")}`;
  return (
    <svg className="sparkline" viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden>
      <path d={runs.map((run) => `${line(run)}V100H${run[0][0]}Z`).join("")} />
      <path d={runs.map(line).join("")} />
    </svg>
  );
}
