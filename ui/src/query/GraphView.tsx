// The result of a range query as lines, stacked areas or a heat map.

import { useDeferredValue, useMemo, useState } from "react";
import { Chart, type Marker } from "../chart/Chart";
import { heatColor, heatmapPlot, isHistogram } from "../chart/heatmap";
import { linePlot, toLines, type Line } from "../chart/lines";
import type { Span } from "../chart/model";
import { Empty, Notes } from "../components/feedback";
import { FilterInput } from "../components/inputs";
import { parseFilter } from "../lib/labels";
import { useScheme } from "../lib/settings";
import { formatDuration } from "../lib/time";
import { formatValue, plural } from "../lib/units";
import { ExemplarDialog, ExemplarList, exemplarMarkers } from "./exemplars";
import { Legend } from "./Legend";
import type { PanelProps } from "./panelState";
import { guessUnit } from "./syntax";
import type { Result, SeriesExemplar } from "./useResult";

type Props = PanelProps & { result: Result };
type ViewProps = Props & { markers: Marker[] };

/** The span follows the panel at once, while the points for it are still loading. */
function chartProps({ panel, change, result }: Props) {
  const end = panel.end ?? result.grid.end;
  return {
    span: [end - panel.range, end] as Span,
    missing: result.stats?.missing,
    onZoom: ([from, until]: Span) => change({ end: Math.round(until), range: Math.max(1, Math.round(until - from)) }),
  };
}

function Heatmap(props: ViewProps) {
  const { panel, result, markers } = props;
  const isDark = useScheme() === "dark";
  const plot = useMemo(
    () => heatmapPlot(result.series, result.grid, panel.unit ?? guessUnit(result.panel.expr, true)),
    [result, panel.unit],
  );
  if (!result.series.some(isHistogram)) {
    return (
      <Empty
        title="A heat map needs a histogram"
        example="sum by (le) (rate(prometheus_http_request_duration_seconds_bucket[5m]))"
      >
        Query a native histogram, or buckets with the label le.
      </Empty>
    );
  }
  return (
    <>
      {result.earlier.length > 0 && (
        <Notes infos={["A heat map shows no comparison. Compare a histogram_quantile() as lines."]} />
      )}
      <Chart
        label="Heat map"
        plot={plot}
        markers={markers.map((marker) => ({ ...marker, y: plot.heightOf(marker.y) }))}
        {...chartProps(props)}
      />
      <div className="row dim">
        0{" "}
        <span
          className="scale"
          style={{ background: `linear-gradient(90deg, ${[0, 0.5, 1].map((share) => heatColor(share, isDark))})` }}
        />{" "}
        {formatValue(plot.most, "number")} per bucket
      </div>
    </>
  );
}

function allLines({ series, earlier, grid, panel: { compare = 0 } }: Result): Line[] {
  const colors = new Map<string, string>();
  return [
    ...toLines(series, grid, 0, colors),
    ...toLines(earlier, grid, compare, colors).map((line) => ({ ...line, ago: formatDuration(compare) })),
  ];
}

function Lines(props: ViewProps) {
  const { panel, change, result, markers } = props;
  const all = useMemo(() => allLines(result), [result]);
  const filter = useDeferredValue(panel.filter);
  const lines = useMemo(() => {
    const matches = parseFilter(filter);
    return all.filter((line) => matches(line.labels));
  }, [all, filter]);
  const selected = panel.selected.filter((name) => lines.some((line) => line.name === name));
  const unit = panel.unit ?? guessUnit(result.panel.expr);
  const plot = useMemo(() => {
    const shown = selected.length ? lines.filter((line) => selected.includes(line.name)) : lines;
    return linePlot(shown, result.grid, { unit, stacked: panel.mode === "stacked", yMin: panel.yMin });
  }, [lines, selected.join("\n"), unit, panel.mode, panel.yMin]);
  return (
    <>
      {result.series.some((one) => one.histograms) && (
        <Notes infos={["The result also has native histograms. Choose the heat map to see them."]} />
      )}
      <Chart label={`Graph of ${plural(plot.rows, "series")}`} plot={plot} markers={markers} {...chartProps(props)} />
      {(all.length > 10 || panel.filter) && (
        <div className="row">
          <FilterInput value={panel.filter} onChange={(filter) => change({ filter })} />
        </div>
      )}
      <Legend lines={lines} unit={unit} selected={selected} onSelect={(selected) => change({ selected })} />
    </>
  );
}

export function GraphView(props: Props) {
  const { series, exemplars, grid } = props.result;
  const [opened, setOpened] = useState<SeriesExemplar>();
  const markers = useMemo(() => exemplarMarkers(exemplars, grid, setOpened), [exemplars, grid]);
  const View =
    props.panel.mode === "heatmap" || (series.length && series.every((one) => !one.values)) ? Heatmap : Lines;
  return (
    <>
      <View {...props} markers={markers} />
      {exemplars.length > 0 && <ExemplarList exemplars={exemplars} />}
      {opened && <ExemplarDialog exemplar={opened} onClose={() => setOpened(undefined)} />}
    </>
  );
}
