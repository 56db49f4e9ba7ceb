// Says in sentences what a node of /api/v1/parse_query does.

import {
  aggregateOpTerms,
  functionIdentifierTerms,
} from "@prometheus-io/codemirror-promql/dist/esm/complete/promql.terms";
import { quote } from "../../lib/labels";
import { formatDuration } from "../../lib/time";

export type Matcher = { name: string; type: string; value: string };
export type Matching = {
  card: string;
  labels: string[];
  on: boolean;
  include: string[];
  fillValues?: Record<"lhs" | "rhs", unknown>;
};

/** Milliseconds. */
type Timing = { range?: number; step?: number; offset: number; timestamp: number | null; startOrEnd: string | null };
type Binary = { type: "binaryExpr"; op: string; bool: boolean; matching: Matching | null };

export type AstNode =
  | Binary
  | ({ type: "vectorSelector" | "matrixSelector"; matchers: Matcher[] } & Timing)
  | ({ type: "subquery" } & Timing)
  | { type: "aggregation"; op: string; grouping: string[]; without: boolean }
  | { type: "call"; func: { name: string; argTypes: string[]; returnType: string } }
  | { type: "numberLiteral" | "stringLiteral"; val: string }
  | { type: "unaryExpr" | "parenExpr"; op?: string };

const MATCHERS: Record<string, string> = { "=": "is", "!=": "is not", "=~": "matches", "!~": "does not match" };
const TYPES: Record<string, string> = { vector: "instant vector", matrix: "range vector" };
const SET_OPERATORS: Record<string, string> = {
  and: "Keeps the series on the left that have a match on the right.",
  or: "Keeps all series on the left, and those on the right that have no match on the left.",
  unless: "Keeps the series on the left that have no match on the right.",
};

const duration = (ms?: number, otherwise = "computed duration") =>
  ms ? formatDuration(Math.abs(ms) / 1000) : otherwise;
const summary = (name: string) =>
  `${[...aggregateOpTerms, ...functionIdentifierTerms].find((term) => term.label === name)?.info ?? name}.`;

function timing({ offset, timestamp, startOrEnd }: Timing): string[] {
  return [
    timestamp === null ? "" : `It is evaluated at Unix time ${timestamp / 1000}.`,
    startOrEnd ? `It is evaluated at the ${startOrEnd} of the query's range.` : "",
    offset ? `It reads data from ${duration(offset)} ${offset > 0 ? "earlier" : "later"}.` : "",
  ].filter(Boolean);
}

function binary({ op, bool, matching }: Binary): string[] {
  const comparison = bool
    ? `Gives 1 where left ${op} right, and 0 elsewhere.`
    : `Keeps the series for which left ${op} right.`;
  const sentences = [SET_OPERATORS[op] ?? (/^([=!]=|[<>]=?)$/.test(op) ? comparison : `Computes left ${op} right.`)];
  if (!matching) return sentences;
  const { on, labels, card, include } = matching;
  if (on) sentences.push(labels.length ? `Series match if they agree in ${labels.join(", ")}.` : "All series match.");
  else sentences.push(`Series match if they agree in all labels but ${["the metric name", ...labels].join(", ")}.`);
  sentences.push(`The matching is ${card}${include.length ? ` and copies the labels ${include.join(", ")}` : ""}.`);
  return sentences;
}

export function describe(node: AstNode): string[] {
  switch (node.type) {
    case "binaryExpr":
      return binary(node);
    case "vectorSelector":
    case "matrixSelector": {
      const conditions = node.matchers.map(
        (m) => `${m.name === "__name__" ? "the metric name" : m.name} ${MATCHERS[m.type]} ${quote(m.value)}`,
      );
      const samples =
        node.type === "vectorSelector"
          ? "the newest sample within the lookback time"
          : `all samples of the last ${duration(node.range)}`;
      return [`Selects the series where ${conditions.join(" and ")}.`, `Of each it takes ${samples}.`, ...timing(node)];
    }
    case "subquery":
      return [
        `Evaluates its expression every ${duration(node.step, "evaluation interval")} over the last ${duration(node.range)}.`,
        ...timing(node),
      ];
    case "aggregation": {
      const labels = node.without
        ? `all labels but ${["the metric name", ...node.grouping].join(", ")}`
        : node.grouping.join(", ");
      return [
        summary(node.op),
        labels ? `Series form a group if they agree in ${labels}.` : "All series form one group.",
      ];
    }
    case "call": {
      const [result, ...args] = [node.func.returnType, ...node.func.argTypes].map((type) => TYPES[type] ?? type);
      return [summary(node.func.name), `${node.func.name}(${args.join(", ")}) → ${result}`];
    }
    case "numberLiteral":
      return [`The number ${node.val}.`];
    case "stringLiteral":
      return [`The text ${quote(node.val)}.`];
    default:
      return [node.op === "-" ? "Changes the sign of each value." : "Leaves the values as they are."];
  }
}
