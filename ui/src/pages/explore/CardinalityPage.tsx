// /cardinality: the number of series of the whole cluster by metric or label, its change, and the targets behind it.

import { useMemo, type ReactNode } from "react";
import { get, href } from "../../api/client";
import type { Labels } from "../../api/types";
import { useApi, useLoad } from "../../api/useLoad";
import { Chart } from "../../chart/Chart";
import { linePlot, toLines } from "../../chart/lines";
import { DataTable, numberColumn } from "../../components/DataTable";
import { Empty, Loaded, Notice } from "../../components/feedback";
import { ApplyInput, Choice, RangeInput, TimeInput, Toggle } from "../../components/inputs";
import { Card } from "../../components/layout";
import { Meter } from "../../components/values";
import { labelName, labelValue, quote, selector } from "../../lib/labels";
import { setParams, useParam } from "../../lib/location";
import { formatDuration, now, parseDuration, parseTime } from "../../lib/time";
import { formatCount } from "../../lib/units";
import type { Cluster } from "../../shell/Header";
import { Costs } from "./Costs";
import {
  countHistory,
  countSeries,
  countValues,
  LINES,
  parseMatchers,
  scopeSelector,
  type Count,
  type Scope,
} from "./counts";

const STEPS = 12;
const REFUSALS_REFRESH_MS = 10_000;

type TableProps = { title: string; counts: Count[]; scope: Scope; name: (labels: Labels) => ReactNode };

function CountTable({ title, counts, scope: { grid }, name }: TableProps) {
  return (
    <DataTable<Count>
      label={title}
      rows={counts}
      size={10}
      columns={[
        { title, width: "55%", cell: (count) => name(count.labels) },
        {
          ...numberColumn("Count", (count: Count) => count.now),
          cell: (count) => (
            <>
              {Number.isNaN(count.now) ? "–" : formatCount(count.now)}
              <Meter share={count.now / counts[0].now} />
            </>
          ),
        },
        numberColumn(`${formatDuration(grid.end - grid.start)} earlier`, (count) => count.before),
        numberColumn(
          "Change",
          (count) => count.now - count.before,
          (change) => (change > 0 ? "+" : "") + formatCount(change),
        ),
      ]}
    />
  );
}

type Breakdown = { scope: Scope; by: string; names: string[]; counts: Count[] };

function History({ scope, by, counts }: Breakdown) {
  const history = useLoad([], (init) => countHistory(scope, by, counts.slice(0, LINES), init));
  const lines = useMemo(() => toLines(history.value?.data ?? [], scope.grid), [history.value]);
  const plot = useMemo(() => linePlot(lines, scope.grid, { unit: "number", yMin: 0 }), [lines]);
  return (
    <>
      <Chart label="Series over time" plot={plot} height={220} />
      <Loaded from={history}>
        {() => (
          <div className="row">
            {lines.map(({ name, color }) => (
              <code key={name} className="legend">
                <i className="swatch" style={{ color }} />
                {name}
              </code>
            ))}
          </div>
        )}
      </Loaded>
    </>
  );
}

function Counts(props: Breakdown) {
  const { scope, by, names, counts } = props;
  const targets = useLoad([], (init) => countSeries(scope, ["job", "instance"], init));
  // Counting the values of all labels of all series would be too expensive.
  const labels = useLoad(scope.matchers.length ? [] : null, (init) => countValues(scope, names, init));
  const narrow = (to: Labels) => {
    const matchers = new Set([
      ...scope.matchers,
      ...Object.entries(to).map(([name, value]) => `${labelName(name)}=${quote(value)}`),
    ]);
    setParams({ match: selector({}, [...matchers]), by: to.__name__ ? "job" : "" }, false);
  };
  const link = (text: string, run: () => void) =>
    text ? (
      <button className="link" onClick={run}>
        <code>{text}</code>
      </button>
    ) : (
      <span className="dim">none</span>
    );
  const target = (of: Labels) => (
    <span className="row">
      {link([of.job, of.instance].filter(Boolean).join(" / "), () => narrow(of))}
      {of.instance && (
        <a className="dim" href={href("targets", { search: selector(of) })}>
          status
        </a>
      )}
    </span>
  );
  return (
    <>
      <Card
        title={`Series by ${by === "__name__" ? "metric" : by}`}
        aside={!scope.isLive && <span className="dim">with those that ended in the two hours before</span>}
      >
        <History {...props} />
        <CountTable
          title={by === "__name__" ? "Metric" : "Value"}
          counts={counts}
          scope={scope}
          name={(of) => link(labelValue(of, by), () => narrow(of))}
        />
      </Card>
      <Costs scope={scope} by={by} />
      {scope.matchers.length > 0 && names.length > 0 && (
        <Card title="Values by label">
          <Loaded from={labels}>
            {(all) => (
              <CountTable
                title="Label"
                counts={all}
                scope={scope}
                name={({ name }) => link(name, () => setParams({ by: name }, false))}
              />
            )}
          </Loaded>
        </Card>
      )}
      <Card title="Series by target">
        <Loaded from={targets}>
          {(all) => <CountTable title="Target" counts={all} scope={scope} name={target} />}
        </Loaded>
      </Card>
    </>
  );
}

/** Refused series are in no count, so the page says whose they are. */
function RefusedSources() {
  const issues = useApi<Cluster>("cluster", {}, REFUSALS_REFRESH_MS).value?.data.health.issues ?? [];
  return issues
    .filter(({ cause }) => cause.includes(" refuses new series of "))
    .map(({ cause, advice }) => (
      <Notice key={cause} tone="bad" title={`${cause}. `}>
        To fix it: {advice}
      </Notice>
    ));
}

export function CardinalityPage() {
  const [match] = useParam("match");
  const [by, setBy] = useParam("by", "__name__");
  const [live, setLive] = useParam("live");
  const range = parseDuration(useParam("range")[0]) ?? 86_400;
  const fixedEnd = parseTime(useParam("end")[0], "UTC");
  const breakdown = useLoad([match, by, live, range, fixedEnd], async (init) => {
    const end = fixedEnd ?? Math.floor(now());
    const scope = {
      matchers: await parseMatchers(match, init),
      grid: { start: end - range, end, step: range / STEPS },
      isLive: !!live,
    };
    const names = await get<string[]>(
      "labels",
      { "match[]": match && scopeSelector(scope), start: end - range, end },
      init,
    );
    const counts = await countSeries(scope, [by], init);
    return {
      ...counts,
      data: { scope, by, names: names.data.filter((name) => name !== "__name__"), counts: counts.data },
    };
  });
  const names = breakdown.value?.data.names ?? [];
  return (
    <>
      <div className="row">
        <ApplyInput
          className="filter"
          aria-label="Selector"
          placeholder='All series, or a selector such as {job="node"}'
          value={match}
          apply={(match) => setParams({ match }, false)}
        />
        <Choice
          label="Count by"
          value={by}
          onChange={setBy}
          options={[["__name__", "by metric"], ...names.map((name): [string, string] => [name, `by ${name}`])]}
        />
        <Toggle value={!!live} onChange={(on) => setLive(on ? "1" : "")}>
          Only live series
        </Toggle>
        <RangeInput value={range} onChange={(range) => setParams({ range: formatDuration(range) })} />
        <TimeInput label="End" value={fixedEnd} step={range / 2} onChange={(end) => setParams({ end: end ?? "" })} />
      </div>
      <RefusedSources />
      <Loaded from={breakdown}>
        {(data) =>
          data.counts.length ? (
            <Counts key={JSON.stringify([data.scope, data.by])} {...data} />
          ) : (
            <Empty title="No series at these times">
              Change the selector or the time, or check the <a href="targets">targets</a>.
            </Empty>
          )
        }
      </Loaded>
    </>
  );
}
