// One query: its expression, its controls and its answer.

import { Button, Tabs } from "@mantine/core";
import type { Load } from "../api/useLoad";
import { Empty, LoadState, Notes } from "../components/feedback";
import { plural } from "../lib/units";
import { Controls } from "./Controls";
import { ExplainView } from "./explain/ExplainView";
import { ExpressionBar, type PanelActions } from "./ExpressionBar";
import { GraphView } from "./GraphView";
import { Origin } from "./Origin";
import type { Panel, PanelProps } from "./panelState";
import { QueryError } from "./QueryError";
import { TableView } from "./TableView";
import { useResult, type Result } from "./useResult";

const EXAMPLES = {
  "Which targets are up?": "up",
  "Samples per job": "sum by (job) (scrape_samples_scraped)",
  "Slowest scrapes": "topk(5, scrape_duration_seconds)",
};

function Answer({ load, result, ...props }: PanelProps & { load: Load<Result>; result?: Result }) {
  const { panel, change } = props;
  const View = panel.tab === "graph" ? GraphView : TableView;
  if (!panel.expr.trim()) {
    return (
      <Empty title="No query yet">
        Type the name of a metric, browse them in the metric explorer, or start with an example.
        <div className="row">
          {Object.entries(EXAMPLES).map(([title, expr]) => (
            <Button key={title} onClick={() => change({ expr })}>
              {title}
            </Button>
          ))}
        </div>
      </Empty>
    );
  }
  return (
    <>
      {(panel.tree || panel.tab === "explain") && <ExplainView key={`${load.round} ${panel.expr}`} panel={panel} />}
      <LoadState
        from={{ ...load, value: result }}
        label="Running"
        failure={load.error && <QueryError expr={panel.expr} error={load.error} />}
      />
      {result && <Notes {...result} />}
      {result &&
        (result.series.length || result.earlier.length ? (
          <View {...props} result={result} />
        ) : (
          <Empty title="The result is empty">
            Try another time, or{" "}
            <button className="link" onClick={() => change({ tab: "explain" })}>
              see which part of the expression has no series
            </button>
            .
          </Empty>
        ))}
      {result && <Origin answer={result} />}
    </>
  );
}

export function QueryPanel(props: PanelProps & PanelActions) {
  const { panel, change } = props;
  const load = useResult(panel);
  const result = load.value?.panel.tab === panel.tab ? load.value : undefined;
  return (
    <section className="card panel">
      <ExpressionBar {...props} load={load} />
      <Tabs pos="relative" value={panel.tab} onChange={(tab) => change({ tab: tab as Panel["tab"] })}>
        <div className="result-count dim" role="status" aria-label="Size of the result">
          {result && plural(result.series.length, "series")}
        </div>
        <Tabs.List>
          <Tabs.Tab value="table">Table</Tabs.Tab>
          <Tabs.Tab value="graph">Graph</Tabs.Tab>
          <Tabs.Tab value="explain">Explain</Tabs.Tab>
        </Tabs.List>
        <Tabs.Panel value={panel.tab} className="stack" pt="sm">
          <Controls panel={panel} change={change} />
          <Answer panel={panel} change={change} load={load} result={result} />
        </Tabs.Panel>
      </Tabs>
    </section>
  );
}
