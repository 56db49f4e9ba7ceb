// Exemplars as markers on a graph and as a list.

import type { Marker } from "../chart/Chart";
import type { Grid } from "../chart/model";
import { DataTable, numberColumn } from "../components/DataTable";
import { CopyButton } from "../components/inputs";
import { Dialog, Disclosure, Properties } from "../components/layout";
import { LabelList, Time } from "../components/values";
import { groupBy, selector } from "../lib/labels";
import { plural } from "../lib/units";
import { SeriesName } from "./TableView";
import type { SeriesExemplar } from "./useResult";

const INTERVALS = 100;

/** The lowest, the median and the highest exemplar of each interval. More markers would cover the lines. */
export function exemplarMarkers(
  all: SeriesExemplar[],
  { start, end }: Grid,
  open: (one: SeriesExemplar) => void,
): Marker[] {
  const intervals = groupBy(all, (one) => `${Math.floor((INTERVALS * (one.timestamp - start)) / (end - start))}`);
  const chosen = [...intervals.values()].flatMap((list) => {
    list.sort((a, b) => +a.value - +b.value);
    return [...new Set([list[0], list[list.length >> 1], list.at(-1)!])];
  });
  return chosen.map((one) => ({
    time: one.timestamp,
    y: +one.value,
    label: `Exemplar ${one.value} ${selector(one.labels)}`,
    open: () => open(one),
  }));
}

export function ExemplarList({ exemplars }: { exemplars: SeriesExemplar[] }) {
  return (
    <Disclosure title={plural(exemplars.length, "exemplar")}>
      <DataTable<SeriesExemplar>
        label="Exemplars"
        rows={exemplars}
        size={20}
        columns={[
          { title: "Time", sort: (one) => one.timestamp, cell: (one) => <Time at={one.timestamp} /> },
          { title: "Labels", cell: (one) => <LabelList of={one.labels} /> },
          { title: "Series", cell: (one) => <SeriesName labels={one.series} /> },
          numberColumn("Value", (one) => +one.value, String),
        ]}
      />
    </Disclosure>
  );
}

export function ExemplarDialog({ exemplar, onClose }: { exemplar: SeriesExemplar; onClose: () => void }) {
  const { timestamp, value, labels, series } = exemplar;
  return (
    <Dialog title="Exemplar" size={640} onClose={onClose}>
      <Properties
        of={{
          Time: <Time at={timestamp} />,
          Value: value,
          Labels: <LabelList of={labels} />,
          Series: <SeriesName labels={series} />,
        }}
      />
      <div className="row">
        {Object.entries(labels).map(([name, text]) => (
          <CopyButton key={name} text={() => text}>
            Copy {name}
          </CopyButton>
        ))}
      </div>
    </Dialog>
  );
}
