// /tsdb-status: what the head of this node holds, and the deletion of series.

import { Button } from "@mantine/core";
import { useState } from "react";
import { apiUrl, encode, href, request, type Params } from "../../api/client";
import type { Labels } from "../../api/types";
import { useAdmin, useApi } from "../../api/useLoad";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded, Notice, type Tone } from "../../components/feedback";
import { ApplyInput, TimeInput } from "../../components/inputs";
import { Card, Dialog, Disclosure, Figures } from "../../components/layout";
import { Expr, Meter, Time } from "../../components/values";
import { selector } from "../../lib/labels";
import { formatBytes, formatCount, plural } from "../../lib/units";

const pair = (text: string) => selector({ [text.slice(0, text.indexOf("="))]: text.slice(text.indexOf("=") + 1) });

/** Field, title, and the parameters of the cardinality page for an entry. */
const LISTS = [
  [
    "seriesCountByMetricName",
    "Series by metric",
    (name: string) => ({ match: selector({ __name__: name }), by: "job" }),
  ],
  ["labelValueCountByLabelName", "Values by label", (by: string) => ({ by })],
  ["seriesCountByLabelValuePair", "Series by label pair", (name: string) => ({ match: pair(name) })],
  ["memoryInBytesByLabelName", "Memory by label", (by: string) => ({ by })],
] as const;

type Status = Record<(typeof LISTS)[number][0], { name: string; value: number }[]> & {
  headStats: Record<string, number>;
};

function Statistics({ headStats: head, ...lists }: Status) {
  if (!head.numSeries)
    return (
      <Empty title="The head of this node is empty">
        Check the <a href="targets">targets</a>, or send samples to <code>{apiUrl("write")}</code>.
      </Empty>
    );
  return (
    <>
      <Figures
        of={{
          Series: formatCount(head.numSeries),
          Chunks: formatCount(head.chunkCount),
          "Label pairs": formatCount(head.numLabelPairs),
          "Oldest sample": <Time at={head.minTime / 1000} />,
          "Newest sample": <Time at={head.maxTime / 1000} />,
        }}
      />
      <div className="columns">
        {LISTS.map(([field, title, params]) => (
          <Card key={field} title={title}>
            <DataTable
              label={title}
              rows={lists[field]}
              size={10}
              columns={[
                {
                  title: "Name",
                  cell: ({ name }) => (
                    <a className="quiet" href={href("cardinality", params(name))}>
                      <code>{name}</code>
                    </a>
                  ),
                },
                {
                  title: "Amount",
                  numeric: true,
                  cell: ({ value }) => (
                    <>
                      {(field.startsWith("memory") ? formatBytes : formatCount)(value)}
                      <Meter share={value / lists[field][0].value} />
                    </>
                  ),
                },
              ]}
            />
          </Card>
        ))}
      </div>
    </>
  );
}

const PREVIEW_MAX = 1000;

function DeleteSeries() {
  const [match, setMatch] = useState("");
  const [start, setStart] = useState<number>();
  const [end, setEnd] = useState<number>();
  const [isAsking, setAsking] = useState(false);
  const [isCleaning, setCleaning] = useState(false);
  const [outcome, setOutcome] = useState<[Tone, string]>();
  const params = { "match[]": match, start, end };
  const preview = useApi<Labels[]>(isAsking ? "series" : null, { ...params, limit: PREVIEW_MAX });
  const run = (action: string, body: Params, done: string) => {
    setAsking(false);
    setCleaning(false);
    setOutcome(["neutral", "Waiting for all nodes…"]);
    request(`admin/tsdb/${action}`, { method: "POST", body: encode(body) }).then(
      ({ warnings = [] }) => setOutcome([warnings.length ? "warn" : "good", [done, ...warnings].join(" ")]),
      (error) => setOutcome(["bad", error.message]),
    );
  };
  // A time that could not be read must not count as no limit.
  const ask = () => setAsking(!document.querySelector("[aria-invalid=true]"));
  const confirm = (series: Labels[]) => (
    <>
      <p>
        This deletes the samples of these series from {start === undefined ? "the first" : <Time at={start} />} to{" "}
        {end === undefined ? "the last" : <Time at={end} />} in the whole cluster. For a day,{" "}
        <code>koios cluster undo</code> brings them back.
      </p>
      <DataTable
        label="Series"
        rows={series}
        size={10}
        columns={[{ title: "Series", cell: (labels) => <Expr text={selector(labels)} /> }]}
      />
      <Button
        variant="filled"
        color="red.9"
        disabled={!series.length}
        onClick={() =>
          run(
            "delete_series",
            params,
            `The samples are deleted. For a day, this command shows how to bring them back: koios cluster undo --url=${apiUrl("../..").replace(/\/$/, "")}`,
          )
        }
      >
        Delete {series.length === PREVIEW_MAX && "at least "}
        {plural(series.length, "series")}
      </Button>
    </>
  );
  return (
    <>
      <div className="row">
        <ApplyInput
          className="filter"
          aria-label="Selector"
          placeholder='A selector such as {job="old"}'
          value={match}
          apply={setMatch}
        />
        <TimeInput label="From" empty="first sample" step={3600} value={start} onChange={setStart} />
        <TimeInput label="Until" empty="last sample" step={3600} value={end} onChange={setEnd} />
        <Button onClick={ask}>Preview</Button>
        <Button onClick={() => setCleaning(true)}>Clean tombstones</Button>
      </div>
      {outcome && <Notice tone={outcome[0]}>{outcome[1]}</Notice>}
      {isCleaning && (
        <Dialog title="Clean tombstones" size={520} onClose={() => setCleaning(false)}>
          <p>This removes the deleted samples from the disks now. After that, no deletion can be undone.</p>
          <Button
            variant="filled"
            color="red.9"
            onClick={() => run("clean_tombstones", {}, "The tombstones are cleaned.")}
          >
            Remove them for good
          </Button>
        </Dialog>
      )}
      {isAsking && (
        <Dialog title="Delete series" onClose={() => setAsking(false)}>
          <Loaded from={preview}>{confirm}</Loaded>
        </Dialog>
      )}
    </>
  );
}

export function TsdbPage() {
  const status = useApi<Status>("status/tsdb", { limit: 100 });
  const isAdmin = useAdmin();
  return (
    <>
      <p className="dim">
        The head of this node. <a href="cardinality">Cardinality</a> counts the whole cluster.
      </p>
      <Loaded from={status}>{(data) => <Statistics {...data} />}</Loaded>
      <Disclosure className="card" title={<h2>Delete series</h2>}>
        {isAdmin ? (
          <DeleteSeries />
        ) : (
          <p>
            Start this node with <code>--web.enable-admin-api</code> to allow this.
          </p>
        )}
      </Disclosure>
    </>
  );
}
