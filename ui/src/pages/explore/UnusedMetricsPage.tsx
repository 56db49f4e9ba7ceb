// /unused-metrics: the metrics that nothing has read for some time, their cost, and the relabel rule that drops them.

import { Checkbox } from "@mantine/core";
import { useApi } from "../../api/useLoad";
import { DataTable, numberColumn, type Column } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Choice, CopyButton } from "../../components/inputs";
import { Card, Disclosure, Figures } from "../../components/layout";
import { Badge, Time } from "../../components/values";
import { navigate, useParam, useSearch } from "../../lib/location";
import { formatDuration } from "../../lib/time";
import { formatBytes, formatCount, formatValue, plural } from "../../lib/units";
import { RetentionPreview } from "./RetentionPreview";

type Cost = { series: number; samplesPerSecond: number; bytesPerDay: number };
type Metric = Cost & { name: string; jobs: string[]; recorded: boolean; lastUsed: string | null; selectors: string[] };
type List = Cost & { count: number; metrics: Metric[] };
type Selector = { selector: string; reader: string; lastUsed: string; metrics: number; ignored: boolean };
type Report = {
  unusedForSeconds: number;
  watchedSeconds: number;
  unused: List;
  matched: List;
  selectors: Selector[];
  relabelConfigs: string;
};

const READERS: Record<string, string> = {
  query: "a query or rule",
  labels: "a request for labels",
  federation: "federation",
  remote_read: "remote read",
  store_api: "the StoreAPI",
};

const rate = (perSecond: number) => formatValue(perSecond, "number", 3);

// A name is no link to its graph, because looking at a metric is a use.
const COSTS: Column<Metric>[] = [
  { title: "Metric", width: "40%", sort: ({ name }) => name, cell: ({ name }) => <code>{name}</code> },
  numberColumn("Series", (metric) => metric.series),
  numberColumn("Samples/s", (metric) => metric.samplesPerSecond, rate),
  numberColumn("Bytes a day", (metric) => metric.bytesPerDay, formatBytes),
];

function Selectors({ selectors, matched }: Report) {
  const ignore = (selector: string, on: boolean) => {
    const url = new URL(location.href);
    url.searchParams[on ? "append" : "delete"]("ignore", selector);
    navigate(url.href, true);
  };
  const ignored = useSearch().getAll("ignore");
  const choice = ({ selector }: Selector) => (
    <Checkbox
      size="xs"
      aria-label={`Ignore ${selector}`}
      checked={ignored.includes(selector)}
      onChange={(event) => ignore(selector, event.target.checked)}
    />
  );
  return (
    <Card title="Selectors without a fixed name">
      <p className="dim">
        The metrics that these selectors match count as used. Ignore a selector if nobody needs what it read.
      </p>
      <DataTable<Selector>
        label="Selectors"
        rows={selectors}
        size={10}
        rowKey={({ selector }) => selector}
        columns={[
          { title: "Selector", width: "40%", cell: ({ selector }) => <code>{selector}</code> },
          numberColumn("Metrics", (one) => one.metrics),
          { title: "Read by", cell: ({ reader }) => READERS[reader] ?? reader },
          { title: "Last use", cell: ({ lastUsed }) => <Time at={lastUsed} ago /> },
          { title: "Ignore", cell: choice },
        ]}
      />
      {matched.count > 0 && (
        <Disclosure
          title={`Read only in this way: ${plural(matched.count, "metric")}, ${plural(matched.series, "series")}`}
        >
          <DataTable<Metric>
            label="Metrics that selectors match"
            rows={matched.metrics}
            size={15}
            columns={[...COSTS, { title: "Selector", cell: ({ selectors }) => <code>{selectors.join(" ")}</code> }]}
          />
        </Disclosure>
      )}
    </Card>
  );
}

function Unused(report: Report) {
  const { unused, relabelConfigs } = report;
  const source = ({ recorded, jobs }: Metric) => (recorded ? <Badge>recording rule</Badge> : jobs.join(", "));
  const lastUse = ({ lastUsed }: Metric) =>
    lastUsed ? <Time at={lastUsed} ago /> : <span className="dim">none known</span>;
  return (
    <>
      <Figures
        of={{
          "Unused metrics": formatCount(unused.count),
          Series: formatCount(unused.series),
          "Samples a second": rate(unused.samplesPerSecond),
          "Bytes a day": formatBytes(unused.bytesPerDay),
          "Uses known for": formatDuration(report.watchedSeconds, 2),
        }}
      />
      <Card
        title={`Not read for ${formatDuration(Math.min(report.unusedForSeconds, report.watchedSeconds), 2)}`}
        aside={
          unused.count > unused.metrics.length && (
            <span className="dim">the {unused.metrics.length} with the most series</span>
          )
        }
      >
        {unused.count ? (
          <DataTable<Metric>
            label="Unused metrics"
            rows={unused.metrics}
            size={15}
            columns={[...COSTS, { title: "From", cell: source }, { title: "Last use", cell: lastUse }]}
          />
        ) : (
          <Empty title="No unused metrics">Something has read every metric that has samples now.</Empty>
        )}
      </Card>
      {report.selectors.length > 0 && <Selectors {...report} />}
      {relabelConfigs && (
        <Card title="Drop them" aside={<CopyButton text={() => relabelConfigs}>Copy</CopyButton>}>
          <p className="dim">
            Add this to the jobs under “From”, or as <code>write_relabel_configs</code> to the servers that push them.
            It leaves out the results of recording rules: remove those rules instead.
          </p>
          <pre className="long" tabIndex={0}>
            {relabelConfigs}
          </pre>
        </Card>
      )}
    </>
  );
}

export function UnusedMetricsPage() {
  const [period, setPeriod] = useParam("for", "30d");
  const [limit, setLimit] = useParam("limit", "100");
  const params = { unused_for: period, limit, "ignore_selector[]": useSearch().getAll("ignore") };
  const report = useApi<Report>("cluster/unused-metrics", params);
  return (
    <>
      <div className="row">
        <p className="grow dim">Metrics that no query, rule or other server has read. Costs are those of one copy.</p>
        <Choice
          label="Not read for"
          value={period}
          onChange={setPeriod}
          options={["1d", "7d", "30d", "90d", "1y"].map((text): [string, string] => [text, `not read for ${text}`])}
        />
        <Choice
          label="Metrics to list"
          value={limit}
          onChange={setLimit}
          options={[
            ["10", "the largest 10"],
            ["100", "the largest 100"],
            ["0", "all"],
          ]}
        />
      </div>
      <Loaded from={report}>{(data) => <Unused {...data} />}</Loaded>
      <RetentionPreview />
    </>
  );
}
