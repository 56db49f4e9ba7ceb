// What the pages learn from the text of an expression: its parts, its unit, the place of an error.

import type { SyntaxNode } from "@lezer/common";
import { parser } from "@prometheus-io/lezer-promql";
import type { Unit } from "../lib/units";

/** A subexpression. `label` is its text with "…" for its children. */
export type Part = { text: string; label: string; isRange: boolean; isLiteral: boolean; children: Part[] };

const MODIFIERS = ["OffsetExpr", "StepInvariantExpr", "AnchoredExpr", "SmoothedExpr"];

function toPart(node: SyntaxNode, source: string): Part {
  if (node.name === "ParenExpr") return toPart(node.getChild("Expr")!, source);
  let core = node;
  while (MODIFIERS.includes(core.name)) core = core.firstChild!;
  const children =
    core.name === "MatrixSelector" ? [] : (core.getChild("FunctionCallBody") ?? core).getChildren("Expr");
  const starts = [node.from, ...children.map((child) => child.to)];
  return {
    text: source.slice(node.from, node.to),
    label: starts
      .map((from, i) => source.slice(from, children[i]?.from ?? node.to))
      .join("…")
      .replace(/\s*\n\s*/g, " "),
    isRange: ["MatrixSelector", "SubqueryExpr"].includes(core.name),
    isLiteral: core.name.endsWith("Literal"),
    children: children.map((child) => toPart(child, source)),
  };
}

function nodeTexts(expr: string, ...names: string[]): string[] {
  const found: string[] = [];
  parser
    .parse(expr)
    .iterate({ enter: (node) => void (names.includes(node.name) && found.push(expr.slice(node.from, node.to))) });
  return found;
}

export const hasSyntaxError = (expr: string) => nodeTexts(expr, "⚠").length > 0;

/** An expression that the editor's grammar does not accept is one part; the node then says what is wrong with it. */
export function parseParts(expr: string): Part {
  const root = !hasSyntaxError(expr) && parser.parse(expr).topNode.getChild("Expr");
  return root ? toPart(root, expr) : { text: expr, label: expr, isRange: false, isLiteral: false, children: [] };
}

const KEEPS_UNIT =
  /^(sum|avg|min|max|topk|bottomk|quantile|abs|sort.*|label_.*|i?rate|increase|i?delta|(avg|min|max|last|quantile)_over_time|histogram_(quantile|avg))$/;

/** The unit that follows from the names of the metrics; "number" wherever the expression may change it. */
export function guessUnit(expr: string, ofBuckets = false): Unit {
  const calls = nodeTexts(expr, "FunctionIdentifier", "AggregateOp");
  if (nodeTexts(expr, "Mul", "Div", "Pow", "Atan2", "Bool").length || !calls.every((name) => KEEPS_UNIT.test(name)))
    return "number";
  const isObserved = ofBuckets || calls.some((name) => name.startsWith("histogram_"));
  const isRate = !isObserved && calls.some((name) => name.endsWith("rate"));
  const units = nodeTexts(expr, "Identifier").map((name): Unit => {
    const base = name.replace(isObserved ? /_bucket$/ : /_(total|sum)$/, "");
    if (base.endsWith("_bytes")) return isRate ? "bytes/s" : "bytes";
    if (base.endsWith("_seconds")) return isRate || /_time(stamp)?_seconds$/.test(base) ? "number" : "seconds";
    return isRate ? "per second" : base.endsWith("_ratio") ? "ratio" : "number";
  });
  return new Set(units).size === 1 ? units[0] : "number";
}

/** The token that a parse error of the node points at. Its column counts bytes of UTF-8. */
export function errorPlace(expr: string, message: string): { from: number; to: number } | undefined {
  const [, line, column] = /(\d+):(\d+): parse error/.exec(message)?.map(Number) ?? [];
  const lines = expr.split("\n");
  if (!line || line > lines.length) return undefined;
  const before = new TextDecoder().decode(new TextEncoder().encode(lines[line - 1]).slice(0, column - 1));
  const from = Math.max(
    0,
    Math.min([...lines.slice(0, line - 1), before].join("\n").length, expr.trimEnd().length - 1),
  );
  return { from, to: from + (/^([\w:]+|.)/su.exec(expr.slice(from))?.[0].length ?? 0) };
}
