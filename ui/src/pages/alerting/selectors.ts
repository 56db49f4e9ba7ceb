// The selectors of an expression, and which of them it cannot do without.

import type { SyntaxNode } from "@lezer/common";
import { parser } from "@prometheus-io/lezer-promql";
import { parseDuration } from "../../lib/time";

/** A selector is empty if it had no series for so long, seconds. */
export const WINDOW = 3600;
/** These have a result although an argument is empty. */
const TOLERANT = /^(absent|absent_over_time|scalar|info)$/;

export type Selector = { metric: string; text: string };

/**
 * The empty selectors that leave `expr` without a result. Those that have no plain metric name, or that read outside of
 * the window, are not considered, and cause a call of `onSkip`.
 */
export function emptySelectors(expr: string, isEmpty: (selector: Selector) => boolean, onSkip = () => {}): Selector[] {
  const skip = () => (onSkip(), []);
  const textOf = (node: SyntaxNode | null) => (node ? expr.slice(node.from, node.to) : "");
  const visit = (node: SyntaxNode): Selector[] => {
    if (node.name === "VectorSelector") {
      const selector = { metric: textOf(node.getChild("Identifier")), text: textOf(node) };
      return !selector.metric ? skip() : isEmpty(selector) ? [selector] : [];
    }
    if (["OffsetExpr", "StepInvariantExpr"].includes(node.name)) return skip();
    if (["MatrixSelector", "SubqueryExpr"].includes(node.name)) {
      const range = /^\s*\[(\w+)[\]:]/.exec(expr.slice(node.firstChild!.to))?.[1] ?? "";
      return (parseDuration(range) ?? Infinity) > WINDOW ? skip() : visit(node.firstChild!);
    }
    if (TOLERANT.test(textOf(node.getChild("FunctionIdentifier")))) return [];
    const operands = (node.getChild("FunctionCallBody") ?? node).getChildren("Expr").map(visit);
    if (node.getChild("Unless")) return operands[0];
    const takesEither = node.getChild("Or") || node.getChild("FillModifier");
    return takesEither && operands.some((empty) => !empty.length) ? [] : operands.flat();
  };
  return visit(parser.parse(expr).topNode);
}
