// The error of a query: what is wrong, where in the expression, and what to do.

import type { ApiError } from "../api/client";
import { Notice } from "../components/feedback";
import { errorPlace } from "./syntax";

/** The first pattern that matches the message applies. Messages of Koios' own limits already have the fix. */
const FIXES: [RegExp, string][] = [
  [/expected type range vector/, "Add a range to the selector, such as [5m], or to an expression, such as [5m:]."],
  [
    /for range query/,
    "A graph needs one value per step. Use a function such as rate(), or the Table tab for raw samples.",
  ],
  [/got range vector|only scalar and instant vector/, "Remove the range, or apply a function such as rate() to it."],
  [/ranges only allowed/, "Move the range to the selector, or write a subquery such as [5m:]."],
  [/unknown function/, "Check the spelling. Ctrl+Space lists the functions."],
  [/unclosed|unterminated|end of input/, "Complete the expression, and close all brackets and quotes."],
  [/in label matching/, 'Write matchers as {name="value", other=~"a|b"}, with quotes around the values.'],
  [/non-empty matcher/, 'Add a metric name, or use ".+" in place of ".*".'],
  [/regexp/, "Correct the regular expression. It has the syntax of RE2, and a backslash is written twice."],
  [/parse error/, "Correct the marked part. Ctrl+Space shows what is possible there."],
  [
    /many-to-|duplicate series|multiple matches/,
    "Several series match each other. The Explain tab shows which; aggregate one side or use group_left.",
  ],
  [/same labelset/, "Some series differ only in their metric name, which was dropped. Select one metric."],
  [/maximum resolution/, "Set a larger step under Options, or a shorter range."],
  [/too many samples|timed out/, "Choose a shorter range, or add matchers to select fewer series."],
];

const TITLES: Record<string, string> = {
  bad_data: "The query is not valid",
  canceled: "The query was stopped",
  starting: "Waiting for the node",
};

export function QueryError({ expr, error }: { expr: string; error: ApiError }) {
  const place = errorPlace(expr, error.message);
  const fix = FIXES.find(([pattern]) => pattern.test(error.message))?.[1];
  return (
    <Notice
      tone={["canceled", "starting"].includes(error.type) ? "neutral" : "bad"}
      title={TITLES[error.type] ?? "The query failed"}
    >
      {error.message
        .replace('invalid parameter "query": ', "")
        .replace(/^(\d+):(\d+): parse error/, "Line $1, column $2")}
      {place && (
        <pre>
          {expr.slice(0, place.from)}
          <mark>{expr.slice(place.from, place.to)}</mark>
          {expr.slice(place.to)}
        </pre>
      )}
      {fix && <span>{fix}</span>}
    </Notice>
  );
}
