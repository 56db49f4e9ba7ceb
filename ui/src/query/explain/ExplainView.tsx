// An expression as a tree with the result of each part, and on the Explain tab what the chosen part does.

import { useMemo, useState } from "react";
import { query, type QueryAnswer } from "../../api/client";
import { useApi, useLoad } from "../../api/useLoad";
import { Loaded, Notes } from "../../components/feedback";
import { Disclosure } from "../../components/layout";
import { Badge, Expr } from "../../components/values";
import { groupBy } from "../../lib/labels";
import { useZone } from "../../lib/settings";
import { localizeTimes, now } from "../../lib/time";
import { formatSeconds, plural } from "../../lib/units";
import { Fallbacks } from "../Origin";
import { queryParams, type Panel } from "../panelState";
import { QueryError } from "../QueryError";
import { parseParts, type Part } from "../syntax";
import { describe, type AstNode } from "./describe";
import { MatchingTable } from "./MatchingTable";

const SERIES_MAX = 10_000;

function partParams(part: Part, panel: Panel) {
  // One sample of each series is enough. Most functions refuse the two modifiers.
  const expr = part.isRange && !/anchored|smoothed/.test(part.label) ? `last_over_time(${part.text})` : part.text;
  return { ...queryParams({ ...panel, expr, tab: "table" }, panel.end!), limit: SERIES_MAX, stats: "all" };
}

function Summary({ type, series, stats }: QueryAnswer) {
  const labels = useMemo(() => {
    const pairs = groupBy(
      series.flatMap(({ metric: { __name__, ...rest } }) => Object.entries(rest)),
      (pair) => pair[0],
    );
    return [...pairs].map(([name, all]) => `${name} (${new Set(all.map((pair) => pair[1])).size})`);
  }, [series]);
  if (type === "scalar") return <Badge>{series[0].value![1]}</Badge>;
  return (
    <>
      <Badge tone={series.length ? "neutral" : "warn"}>
        {series.length === SERIES_MAX && "at least "}
        {plural(series.length, "series")}
      </Badge>
      <small className="dim">{[formatSeconds(stats?.timings.execTotalTime ?? 0), ...labels].join(" · ")}</small>
    </>
  );
}

type Props = { part: Part; panel: Panel };

function TreeNode(props: Props & { chosen?: Part; isRoot?: boolean; onChoose: (part: Part) => void }) {
  const { part, panel, chosen, isRoot, onChoose } = props;
  const params = partParams(part, panel);
  const { value, error } = useLoad(part.isLiteral ? null : params, (init) => query(params, init));
  return (
    <li>
      {/* The other tabs have them above the result. */}
      {isRoot && panel.tab === "explain" && <Notes {...value} />}
      <div className="row">
        <button className="item" aria-pressed={part === chosen} onClick={() => onChoose(part)}>
          <Expr text={part.label} />
        </button>
        {value && <Summary {...value} />}
        {error && <small className="error">{error.message}</small>}
      </div>
      <Fallbacks stats={value?.stats} />
      {part.children.length > 0 && (
        <ul>
          {part.children.map((child, i) => (
            <TreeNode key={i} {...props} part={child} isRoot={false} />
          ))}
        </ul>
      )}
    </li>
  );
}

function Plan({ part, panel }: Props) {
  const zone = useZone();
  const plan = useApi<{ lines: string[] }>("cluster/explain", { query: part.text, time: panel.end });
  return (
    <Loaded from={plan}>
      {({ lines }) => <pre>{localizeTimes(lines.join("\n"), zone) || "This part reads no data."}</pre>}
    </Loaded>
  );
}

function Explanation({ part, panel }: Props) {
  const { value, error } = useApi<AstNode>("parse_query", { query: part.text });
  if (error) return <QueryError expr={part.text} error={error} />;
  if (!value) return null;
  const node = value.data;
  return (
    <>
      <div className="notice neutral">
        {describe(node).map((sentence, i) => (
          <p key={i}>{sentence}</p>
        ))}
      </div>
      {node.type === "binaryExpr" && node.matching && part.children.length === 2 && (
        <MatchingTable
          op={node.op}
          matching={node.matching}
          sides={part.children.map((child) => partParams(child, panel))}
        />
      )}
      <Disclosure title="Which nodes are asked, and why">
        <Plan part={part} panel={panel} />
      </Disclosure>
    </>
  );
}

export function ExplainView({ panel }: { panel: Panel }) {
  const root = useMemo(() => parseParts(panel.expr), [panel.expr]);
  const [clicked, setClicked] = useState<Part>();
  const chosen = clicked ?? (panel.tab === "explain" ? root : undefined);
  // All parts are evaluated at the same time.
  const fixed = { ...panel, end: useMemo(() => panel.end ?? now(), [panel.end]) };
  return (
    <>
      <ul className="tree" aria-label="Parts of the expression">
        <TreeNode
          isRoot
          part={root}
          panel={fixed}
          chosen={chosen}
          onChoose={(part) => setClicked(part === clicked ? undefined : part)}
        />
      </ul>
      {chosen && <Explanation key={chosen.text} part={chosen} panel={fixed} />}
    </>
  );
}
