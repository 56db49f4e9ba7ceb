// The response of /api/v1/cluster/overview, and what the parts of the cluster page all derive from it.
// Times are Unix milliseconds unless they are text.

import { href } from "../../api/client";
import type { Tone } from "../../components/feedback";
import { formatDuration } from "../../lib/time";
import { formatSeconds, formatValue } from "../../lib/units";

export type Graphed =
  | "series"
  | "samplesPerSecond"
  | "queriesPerSecond"
  | "usedCores"
  | "memoryBytes"
  | "diskUsedBytes"
  | "queryLatencyMs"
  | "writeLatencyMs";
type Counted = "targets" | "ruleGroups" | "runningQueries" | "cores" | "memoryLimitBytes" | "diskBytes";

export type Actor = {
  name: string;
  running: number;
  messages: number;
  capacity: number;
  restarts: number;
  lastError: string | null;
  lastErrorAt: number | null;
};

export type ClusterNode = {
  name: string;
  state: string;
  since: string;
  departure: string | null;
  reachable: boolean;
  agreesOnMembership: boolean;
  zone: string;
  http: string;
  grpc: string;
  version: string;
  revision: string;
  roles: string[];
  noReport: string | null;
  load: Record<Graphed | Counted | "diskCacheBytes", number | null>;
  graphs: { at: number[] } & Record<Graphed, number[]>;
  diskForecast: { fullInMs: number | null; measuredMs: number } | null;
  mayStop: { verdict: "yes" | "afterHandover" | "no"; reasons: string[] } | null;
  problems: string[];
  restarts: number;
  actors: Actor[];
};

export type ClusterEvent = {
  at: number;
  observer: string;
  kind: string;
  level: "routine" | "notice" | "problem";
  node: string;
  what: string;
  why: string;
  term?: number;
};

export type Axis = { start: number; end: number; isLogarithmic: boolean };
export type Span = {
  kind: "blocks" | "loaded" | "head" | "away" | "unknown";
  from: number;
  until: number;
  resolution: number;
  blocks: number;
  bytes: number;
};
export type Lane = { name: string; isBucket: boolean; spans: Span[] };
export type Copies = {
  from: number;
  until: number;
  cover: "none" | "unknown" | "covered" | "single" | "missing";
  inBucket: boolean;
  nodes: number;
  cause: string | null;
};
export type Explanation = {
  time: number;
  answerers: { node: string; reads: string }[];
  copies: Copies;
  warnings: string[];
  events: ClusterEvent[];
};

export type Group = {
  name: string;
  state: "running" | "waiting" | "idle";
  leader: string | null;
  term: number | null;
  step: string | null;
  percent: number | null;
  remainingMs: number | null;
  waits: string | null;
  backlog: { blocks: number; uncompactedBlocks: number; uncompactedBytes: number };
};

export type Issue = { level: "healthy" | "degraded" | "broken"; cause: string; advice: string };
export type Overview = {
  cluster: string;
  observer: string;
  generatedAt: string;
  health: { level: Issue["level"]; sentence: string; issues: Issue[] };
  agreement: { line: string };
  configuration: { from?: string; lines?: string[] } | null;
  security: { lines?: string[]; https?: boolean } | null;
  /** That of the node, which a proxy may have replaced in the address of the page. */
  routePrefix: string;
  nodes: ClusterNode[];
  holdings: {
    axis: Axis;
    lanes: Lane[];
    copies: Copies[];
    marks: { count: number; event: ClusterEvent }[];
    selected: Explanation;
  };
  sites: Site[];
  compaction: { groups: Group[]; omittedGroups: number; results: ClusterEvent[] };
  history: { events: ClusterEvent[]; total: number };
};

export const DAY_MS = 86_400_000;
export const nodeHref = (node: string) => href("cluster", { node });

/** NaN if a value is not known, as everywhere on this page. */
export const share = (part: number | null, whole: number | null) => (part ?? NaN) / (whole ?? NaN);
export const diskShare = ({ load }: ClusterNode) => share(load.diskUsedBytes, load.diskBytes);
export const percent = (part: number) => `${(100 * part).toFixed(part < 0.0995 && part > 0 ? 1 : 0)}%`;
export const short = (value: number) => formatValue(value < 10 ? +value.toFixed(1) : Math.round(value), "number", 3);
export const latency = (ms: number) => formatSeconds(ms / 1000);

/** A duration in its largest unit, up to days. */
export const rough = (ms: number) =>
  ms >= 2 * DAY_MS ? `${Math.floor(ms / DAY_MS)}d` : formatDuration(Math.max(1, Math.round(ms / 1000)), 1);

/** From this share on, disk or memory is shown as a warning, and as critical. */
export const shareTone = (part: number): Tone | undefined => (part >= 0.95 ? "bad" : part >= 0.85 ? "warn" : undefined);

export function diskTone(node: ClusterNode): Tone | undefined {
  const left = node.diskForecast?.fullInMs ?? Infinity;
  return left < DAY_MS / 4 ? "bad" : (shareTone(diskShare(node)) ?? (left < 3 * DAY_MS ? "warn" : undefined));
}

export function forecastText({ diskForecast: forecast }: ClusterNode) {
  if (!forecast) return "no trend yet";
  return forecast.fullInMs === null ? "not filling" : `full in ${rough(forecast.fullInMs)}`;
}

/** The state of a node in a word or two. */
export function condition(node: ClusterNode): { tone: Tone; text: string } {
  if (node.state === "dead") return { tone: "bad", text: "dead" };
  if (node.state === "left") return { tone: "neutral", text: "left" };
  if (node.state !== "ready") return { tone: "warn", text: node.state };
  if (!node.reachable) return { tone: "bad", text: "unreachable" };
  if (node.noReport) return { tone: "warn", text: "no answer" };
  const problems = node.problems.filter((problem) => !problem.startsWith("note: ")).length;
  if (problems) return { tone: "warn", text: problems > 1 ? `${problems} problems` : "problem" };
  return node.departure ? { tone: "warn", text: "stops soon" } : { tone: "good", text: "ready" };
}

const byName = new Intl.Collator("en", { numeric: true }).compare;

/** The zones by name, each with its nodes by name. */
export function zones(nodes: ClusterNode[]): [string, ClusterNode[]][] {
  const sorted = nodes.toSorted((a, b) => byName(a.zone, b.zone) || byName(a.name, b.name));
  return [...new Set(sorted.map((node) => node.zone))].map((zone) => [zone, sorted.filter((n) => n.zone === zone)]);
}

export const sum = (nodes: ClusterNode[], name: Graphed | Counted) =>
  nodes.reduce((total, node) => total + (node.load[name] ?? 0), 0);

export type Site = {
  name: string;
  endpoint: string;
  node: string;
  health: "healthy" | "reachable" | "degraded" | "broken" | "unreachable";
  error: string | null;
  roundTripMs: number;
  from: number | null;
  until: number | null;
  receivedBytes: number;
  url: string | null;
};

/** Where a node answers itself, without a proxy. */
export const nodeUrl = ({ security, routePrefix }: Overview, { http }: ClusterNode) =>
  `${security?.https ? "https" : "http"}://${http}${routePrefix}`;
