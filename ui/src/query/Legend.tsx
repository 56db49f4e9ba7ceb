// The lines of a graph as a table with their key figures. A click shows one series alone.

import { useMemo, type MouseEvent } from "react";
import type { Line } from "../chart/lines";
import { DataTable, numberColumn } from "../components/DataTable";
import { Expr } from "../components/values";
import { formatValue, type Unit } from "../lib/units";

function summarize(line: Line) {
  let [min, max, sum, count, last] = [NaN, NaN, 0, 0, NaN];
  for (const value of line.values) {
    if (Number.isNaN(value)) continue;
    if (!(min < value)) min = value;
    if (!(max > value)) max = value;
    sum += value;
    count++;
    last = value;
  }
  return { ...line, Min: min, Mean: sum / count, Max: max, Last: last };
}

type Props = { lines: Line[]; unit: Unit; selected: string[]; onSelect: (names: string[]) => void };

export function Legend({ lines, unit, selected, onSelect }: Props) {
  const rows = useMemo(() => lines.map(summarize), [lines]);
  const choose = (name: string, event: MouseEvent) => {
    const others = event.ctrlKey || event.metaKey || event.shiftKey ? selected.filter((one) => one !== name) : [];
    onSelect(selected.includes(name) ? others : [...others, name]);
  };
  const entry = ({ name, color, ago }: Line) => (
    <button
      className="legend"
      aria-pressed={!selected.length || selected.includes(name)}
      title="Click to show only this series, Ctrl+click to add it"
      onClick={(event) => choose(name, event)}
    >
      <i className="swatch" style={{ color, borderTopStyle: ago ? "dotted" : "solid" }} />
      <span>
        <Expr text={name} /> {ago && <span className="dim">{ago} earlier</span>}
      </span>
    </button>
  );
  const figures = (["Min", "Mean", "Max", "Last"] as const).map((title) =>
    numberColumn<(typeof rows)[0]>(
      title,
      (row) => row[title],
      (value) => formatValue(value, unit),
    ),
  );
  return (
    <DataTable
      label="Legend"
      rows={rows}
      size={20}
      columns={[{ title: "Series", width: "60%", sort: (row) => row.name, cell: entry }, ...figures]}
    />
  );
}
