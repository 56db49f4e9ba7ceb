// /series: the life of one series: when it had samples, who produces it, and where it is stored.

import { useState } from "react";
import { href, query } from "../../api/client";
import type { Labels, Metadata, Rules, Series, Targets } from "../../api/types";
import { useApi, useLoad } from "../../api/useLoad";
import { Chart } from "../../chart/Chart";
import { linePlot, toLines } from "../../chart/lines";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { ApplyInput, RangeInput } from "../../components/inputs";
import { Card, Figures } from "../../components/layout";
import { Badge, Expr, Time } from "../../components/values";
import { queryLink, selector } from "../../lib/labels";
import { setParams, useParam } from "../../lib/location";
import { formatDuration, now, parseDuration } from "../../lib/time";
import { formatCount } from "../../lib/units";
import { familyName } from "../../query/MetricExplorer";
import { SourceTable } from "../../query/Origin";
import { TargetTable } from "../scraping/TargetsPage";

const STEPS = 120;
const SERIES_MAX = 1000;

type Props = { labels: Labels; range: number };

async function loadLife({ labels, range }: Props, init: RequestInit) {
  const name = selector(labels);
  const [end, step] = [Math.ceil(now()), Math.ceil(range / STEPS)];
  const grid = { start: end - (STEPS - 1) * step, end, step };
  // The selector also matches series that have further labels.
  const isIt = ({ metric }: Series) => Object.keys(metric).every((label) => label in labels);
  // An answer from the cache would not say where the samples are.
  const counts = await query(
    { query: `count_over_time(${name}[${step}s])`, ...grid, stats: "all" },
    { ...init, headers: { "Cache-Control": "no-store" } },
  );
  const points = counts.series.find(isIt)?.values ?? [];
  const edge = async (which: string, time?: number) =>
    time
      ? Number(
          (await query({ query: `ts_of_${which}_over_time(${name}[${step}s])`, time }, init)).series.find(isIt)
            ?.value?.[1],
        )
      : NaN;
  const [line] = toLines([{ metric: labels, values: points }], grid);
  const data = {
    first: await edge("first", points[0]?.[0]),
    last: await edge("last", points.at(-1)?.[0]),
    samples: points.reduce((sum, point) => sum + +point[1], 0),
    plot: linePlot([{ ...line, values: line.values.map((count) => count || 0) }], grid, {
      unit: "number",
      stacked: true,
    }),
    sources: counts.stats?.sources?.filter((source) => source.series || source.error) ?? [],
  };
  return { data, warnings: counts.warnings };
}

function Producer({ labels }: { labels: Labels }) {
  const targets = useApi<Targets>("targets", { state: "active" });
  const ruleName = labels.__name__?.startsWith("ALERTS") ? labels.alertname : labels.__name__;
  const groups =
    useApi<Rules>(ruleName ? "rules" : null, { "rule_name[]": ruleName, exclude_alerts: "true" }).value?.data.groups ??
    [];
  if (groups.length) {
    return (
      <p>
        The rule <a href={href("rules", { search: ruleName })}>{ruleName}</a> of the group{" "}
        {groups.map((group) => group.name).join(" or ")} writes this metric.
      </p>
    );
  }
  const show = ({ activeTargets }: Targets) => {
    const own = activeTargets.filter(
      (target) => target.labels.job === labels.job && target.labels.instance === labels.instance,
    );
    return own.length ? (
      <TargetTable targets={own} />
    ) : (
      <p>
        No current target has its job and instance. It was pushed or imported, kept its labels through{" "}
        <code>honor_labels</code>, or its target is gone.
      </p>
    );
  };
  return <Loaded from={targets}>{show}</Loaded>;
}

function Life(props: Props) {
  const { labels, range } = props;
  const life = useLoad(props, (init) => loadLife(props, init));
  const metric = labels.__name__ ?? "";
  const useAbout = (name: string) =>
    useApi<Metadata>(name ? "metadata" : null, { metric: name }).value?.data[name]?.[0];
  const about = [useAbout(metric), useAbout(familyName(metric))].find(Boolean);
  return (
    <>
      <Card title={<Expr text={selector(labels)} />} aside={<a href={queryLink(selector(labels))}>Graph</a>}>
        {about && (
          <p>
            <Badge>{about.type}</Badge> {about.help}
          </p>
        )}
      </Card>
      <Card title="Who produces it">
        <Producer labels={labels} />
      </Card>
      <Loaded from={life}>
        {({ first, last, samples, plot, sources }) => (
          <>
            <Figures
              of={{
                [`First sample in ${formatDuration(range)}`]: <Time at={first} />,
                "Last sample": <Time at={last} />,
                Samples: formatCount(samples),
              }}
            />
            <Card title={`Samples per ${formatDuration(plot.grid.step)}`}>
              <Chart label="Samples over time" plot={plot} height={180} />
            </Card>
            <Card title="Where it is read from">
              <SourceTable sources={sources} />
            </Card>
          </>
        )}
      </Loaded>
    </>
  );
}

export function SeriesPage() {
  const [match] = useParam("match");
  const range = parseDuration(useParam("range")[0]) ?? 14 * 86_400;
  const [opened] = useState(now);
  const found = useApi<Labels[]>(match ? "series" : null, {
    "match[]": match,
    start: opened - range,
    limit: SERIES_MAX,
  });
  const show = (all: Labels[]) => {
    const one = all.length === 1 ? all[0] : all.find((labels) => selector(labels) === match);
    if (one) return <Life key={selector(one)} labels={one} range={range} />;
    if (!all.length)
      return (
        <Empty title={`No such series in the last ${formatDuration(range)}`}>
          Choose a longer range, or remove matchers.
        </Empty>
      );
    const link = (text: string) => (
      <a className="quiet" href={href("series", { match: text, range: formatDuration(range) })}>
        <Expr text={text} />
      </a>
    );
    return (
      <Card title="Choose a series">
        <DataTable
          label="Series"
          rows={all}
          columns={[{ title: "Series", cell: (labels) => link(selector(labels)) }]}
        />
      </Card>
    );
  };
  return (
    <>
      <div className="row">
        <ApplyInput
          className="filter"
          aria-label="Selector"
          placeholder='A selector such as up{job="node"}'
          value={match}
          apply={(match) => setParams({ match }, false)}
        />
        <RangeInput value={range} onChange={(range) => setParams({ range: formatDuration(range) })} />
      </div>
      {!match && (
        <Empty title="See who produces a series and where it is stored">
          Type a selector such as <a href="series?match=up">up</a>, or click a series in the table of a query.
        </Empty>
      )}
      <Loaded from={found}>{show}</Loaded>
    </>
  );
}
