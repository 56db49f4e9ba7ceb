// Which series of the two sides of a binary operator match. Groups that cause an error come first.

import { query, type Params } from "../../api/client";
import type { Series } from "../../api/types";
import { useLoad } from "../../api/useLoad";
import { DataTable } from "../../components/DataTable";
import { Loaded, type Tone } from "../../components/feedback";
import { Badge, Expr } from "../../components/values";
import { groupBy, selector } from "../../lib/labels";
import type { Matching } from "./describe";

const SERIES_SHOWN = 5;
const ORDER: Tone[] = ["bad", "warn", "good"];

type Props = { op: string; matching: Matching; sides: Params[] };

function outcome({ op, matching: { card, fillValues } }: Props, left: number, right: number): [Tone, string] {
  if (op === "or") return ["good", left ? "left is kept" : "right is kept"];
  if (op === "and" || op === "unless")
    return left && !!right === (op === "and") ? ["good", "left is kept"] : ["warn", "dropped"];
  if (right > 1 && card !== "one-to-many") return ["bad", "several on the right"];
  if (left > 1 && (card === "one-to-many" || (card === "one-to-one" && right))) return ["bad", "several on the left"];
  if (left && right) return ["good", "match"];
  return fillValues?.[left ? "rhs" : "lhs"] == null ? ["warn", "no match"] : ["good", "filled"];
}

function side(series: Series[] = []) {
  return (
    <>
      {series.slice(0, SERIES_SHOWN).map(({ metric, value }, i) => (
        <p key={i}>
          <Expr text={selector(metric)} /> <span className="dim">{value?.[1] ?? "histogram"}</span>
        </p>
      ))}
      {series.length > SERIES_SHOWN && `and ${series.length - SERIES_SHOWN} more`}
    </>
  );
}

export function MatchingTable(props: Props) {
  const { on, labels } = props.matching;
  const isCompared = (name: string) => (on ? labels.includes(name) : name !== "__name__" && !labels.includes(name));
  const signature = ({ metric }: Series) =>
    selector(Object.fromEntries(Object.entries(metric).filter(([name]) => isCompared(name))));
  const groups = useLoad(props.sides, async (init) => {
    const answers = await Promise.all(props.sides.map((params) => query(params, init)));
    const [lefts, rights] = answers.map(({ series }) => groupBy(series, signature));
    const data = [...new Set([...lefts.keys(), ...rights.keys()])].map((key) => {
      const [left, right] = [lefts.get(key), rights.get(key)];
      const [tone, text] = outcome(props, left?.length ?? 0, right?.length ?? 0);
      return { key, left, right, tone, text };
    });
    data.sort((a, b) => ORDER.indexOf(a.tone) - ORDER.indexOf(b.tone));
    return { data, warnings: answers.flatMap((answer) => answer.warnings) };
  });
  return (
    <Loaded from={groups}>
      {(rows) =>
        rows.length > 0 && (
          <DataTable
            label="Matching"
            rows={rows}
            size={20}
            columns={[
              { title: "Match group", cell: (row) => <Expr text={row.key} /> },
              { title: "Left", cell: (row) => side(row.left) },
              { title: "Right", cell: (row) => side(row.right) },
              { title: "Outcome", sort: (row) => row.text, cell: (row) => <Badge tone={row.tone}>{row.text}</Badge> },
            ]}
          />
        )
      }
    </Loaded>
  );
}
