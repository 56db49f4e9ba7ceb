// /blocks: the blocks of the bucket on a timeline and as a table. The parameters are those of Thanos' block viewer.

import { Button } from "@mantine/core";
import { Fragment } from "react";
import { useApi } from "../../api/useLoad";
import { DataTable, numberColumn, Paged, textColumn } from "../../components/DataTable";
import { Empty, Loaded, NO_MATCH, Notes } from "../../components/feedback";
import { Choice, FilterInput, TimeInput, Toggle } from "../../components/inputs";
import { Card, Dialog, Properties } from "../../components/layout";
import { Badge, LabelList, Time } from "../../components/values";
import { download } from "../../lib/export";
import { groupBy, parseFilter, selector } from "../../lib/labels";
import { setParams, useParam, useSearch } from "../../lib/location";
import { formatDuration } from "../../lib/time";
import { formatBytes, formatCount, plural } from "../../lib/units";
import { isReplaced, labelsOf, marksOf, overlapping, resolutionOf, sizeOf, timelineRows, type Block } from "./blocks";

const BLOCKS_MAX = 100_000;

type Bucket = {
  blocks: Block[];
  total: number;
  unreadable: Record<string, string>;
  refreshedAt: string;
  err: string | null;
};

const open = (block: Block) => setParams({ block: block.ulid });
const marks = (block: Block) =>
  marksOf(block).map((mark) => (
    <Badge key={mark} tone={mark === "damaged" ? "bad" : "warn"}>
      {mark}
    </Badge>
  ));
const ownersOf = (block: Block) => (isReplaced(block) ? "" : (block.koios.owners?.join(", ") ?? ""));
const lengthOf = (block: Block) => (block.maxTime - block.minTime) / 1000;

function Timeline({ blocks, from, until }: { blocks: Block[]; from: number; until: number }) {
  const percent = (ms: number) => `${(100 * ms) / (until - from)}%`;
  const bar = (block: Block) => (
    <i
      key={block.ulid}
      className="block"
      data-resolution={resolutionOf(block)}
      data-marked={marksOf(block).length > 0}
      title={[block.ulid, ...marksOf(block)].join(", ")}
      // A short block at the end needs room for its least width.
      style={{
        left: `min(${percent(block.minTime - from)}, 100% - 4px)`,
        width: percent(block.maxTime - block.minTime),
      }}
      onClick={() => open(block)}
    />
  );
  return (
    <div className="timeline" role="img" aria-label="Timeline. The table below has the same blocks.">
      {timelineRows(blocks).map(({ title, lanes }) => (
        <Fragment key={title}>
          <span>{title}</span>
          <div>
            {lanes.map((lane, i) => (
              <div key={i} className="lane">
                {lane.map(bar)}
              </div>
            ))}
          </div>
        </Fragment>
      ))}
      <span />
      <div className="axis">
        {[0, 1, 2, 3].map((i) => (
          <span key={i} className={i % 3 ? "roomy" : undefined}>
            <Time at={(from + ((until - from) * i) / 3) / 1000} />
          </span>
        ))}
      </div>
    </div>
  );
}

function BlockTable({ blocks }: { blocks: Block[] }) {
  return (
    <DataTable<Block>
      label="Blocks"
      rows={blocks.toSorted((a, b) => b.minTime - a.minTime)}
      size={15}
      columns={[
        {
          title: "Block",
          sort: (block) => block.ulid,
          cell: (block) => (
            <>
              <button className="link" onClick={() => open(block)}>
                <code>{block.ulid}</code>
              </button>{" "}
              {marks(block)}
            </>
          ),
        },
        { title: "Start", sort: (block) => block.minTime, cell: (block) => <Time at={block.minTime / 1000} /> },
        textColumn("Resolution", resolutionOf),
        textColumn("Owners", ownersOf),
        numberColumn("Length", lengthOf, (seconds) => formatDuration(Math.round(seconds), 2)),
        numberColumn("Level", (block) => block.compaction.level),
        numberColumn("Series", (block) => block.stats?.numSeries ?? 0),
        numberColumn("Size", sizeOf, formatBytes),
      ]}
    />
  );
}

function BlockDetails({ block }: { block?: Block }) {
  if (!block)
    return (
      <Empty title="This node does not list the block">
        It was compacted or deleted, or is in the local bucket of another node.
      </Empty>
    );
  const { koios, ...meta } = block;
  const { numSeries = 0, numSamples = 0, numChunks = 0 } = block.stats ?? {};
  return (
    <>
      <Properties
        of={{
          Labels: <LabelList of={labelsOf(block)} />,
          Start: <Time at={block.minTime / 1000} />,
          End: <Time at={block.maxTime / 1000} />,
          Content: `${plural(numSeries, "series")}, ${plural(numChunks, "chunk")}, ${plural(numSamples, "sample")}`,
          Size: sizeOf(block) > 0 && formatBytes(sizeOf(block)),
          Resolution: resolutionOf(block),
          Level: `${block.compaction.level}, from ${plural(block.compaction.sources?.length ?? 0, "source block")}`,
          "Written by": block.thanos?.source,
          Owners: ownersOf(block),
          "Loaded on this node": koios.open ? "yes" : "no",
          Marks: marksOf(block).length > 0 && marks(block),
          Damage: koios.damaged,
          "Not compacted because": typeof koios.noCompact === "string" && koios.noCompact,
          "Marked for deletion": koios.deletionMarkedAt && <Time at={koios.deletionMarkedAt} />,
        }}
      />
      <div>
        <Button onClick={() => download("meta.json", JSON.stringify(meta, null, 2))}>Download meta.json</Button>
      </div>
    </>
  );
}

function useBlockFilter(all: Block[]) {
  const search = useSearch();
  const [text, setText] = useParam("ulid");
  const [view, setView] = useParam("view");
  const [replaced, setReplaced] = useParam("replaced");
  // Whoever searches for a block wants to find it.
  const blocks = replaced || text ? all : all.filter((block) => !isReplaced(block));
  const [min, max, level] = ["min-time", "max-time", "compaction-level"].map(
    (name) => Number(search.get(name)) || undefined,
  );
  const onlyOverlapping = ["1", "true"].includes(search.get("find-overlapping")!);
  const matches = parseFilter(text);
  const shown = (onlyOverlapping ? overlapping(blocks) : blocks).filter(
    (block) =>
      block.maxTime > (min ?? -Infinity) &&
      block.minTime < (max ?? Infinity) &&
      (!level || block.compaction.level === level) &&
      (view !== "loaded" || block.koios.open) &&
      matches(labelsOf(block), `${block.ulid} ${marksOf(block)} ${ownersOf(block)}`),
  );
  const levels = [...new Set(blocks.map((block) => `${block.compaction.level}`))].sort();
  const time = (label: string, name: string, ms?: number) => (
    <TimeInput
      label={label}
      empty="any time"
      step={86_400}
      value={ms && ms / 1000}
      onChange={(seconds) => setParams({ [name]: seconds ? seconds * 1000 : "" })}
    />
  );
  const controls = (
    <div className="row">
      <FilterInput hint="Filter by ULID, label, mark or owner" value={text} onChange={setText} />
      {time("From", "min-time", min)}
      {time("Until", "max-time", max)}
      <Choice
        label="Level"
        value={`${level ?? ""}`}
        onChange={(value) => setParams({ "compaction-level": value })}
        options={[["", "All levels"], ...levels.map((one): [string, string] => [one, `Level ${one}`])]}
      />
      <Toggle value={onlyOverlapping} onChange={(on) => setParams({ "find-overlapping": on ? 1 : "" })}>
        Overlapping
      </Toggle>
      <Toggle value={view === "loaded"} onChange={(on) => setView(on ? "loaded" : "")}>
        Loaded here
      </Toggle>
      <Toggle value={!!replaced} onChange={(on) => setReplaced(on ? "1" : "")}>
        Replaced {formatCount(all.filter(isReplaced).length)}
      </Toggle>
    </div>
  );
  const from = min ?? shown.reduce((least, block) => Math.min(least, block.minTime), Infinity);
  return {
    controls,
    shown,
    from,
    until: max ?? shown.reduce((most, block) => Math.max(most, block.maxTime), -Infinity),
  };
}

function BlockList({ blocks, refreshedAt }: Bucket) {
  const { controls, shown, from, until } = useBlockFilter(blocks);
  if (!blocks.length) {
    return (
      <Empty title="No blocks yet">
        Samples are written as a block every two hours. To serve an existing bucket, start the node with{" "}
        <code>--objstore.config-file</code>.
      </Empty>
    );
  }
  const streams = [...groupBy(shown, (block) => selector(labelsOf(block)))].sort(([a], [b]) => a.localeCompare(b));
  return (
    <>
      {controls}
      {!shown.length ? (
        NO_MATCH
      ) : (
        <>
          <p className="dim">
            {plural(shown.length, "block")} in {plural(streams.length, "stream")}, listed <Time ago at={refreshedAt} />.
            Striped blocks have a mark.
          </p>
          <Paged items={streams} size={10}>
            {(page) =>
              page.map(([name, own]) => (
                <Card
                  key={name}
                  title={name === "{}" ? "No external labels" : <LabelList of={labelsOf(own[0])} />}
                  aside={<span className="dim">{plural(own.length, "block")}</span>}
                >
                  <Timeline blocks={own} from={from} until={until} />
                </Card>
              ))
            }
          </Paged>
          <Card>
            <BlockTable blocks={shown} />
          </Card>
        </>
      )}
    </>
  );
}

export function BlocksPage() {
  const [opened, setOpened] = useParam("block");
  const show = (bucket: Bucket) => {
    const unreadable = Object.entries(bucket.unreadable).map(([ulid, why]) => `Block ${ulid} cannot be read: ${why}`);
    const truncated = bucket.total > BLOCKS_MAX && `Only the newest ${formatCount(BLOCKS_MAX)} blocks are shown.`;
    return (
      <>
        <Notes warnings={[bucket.err, truncated, ...unreadable].filter((text) => typeof text === "string")} />
        <BlockList {...bucket} />
        {opened && (
          <Dialog
            title={
              <>
                Block <code>{opened}</code>
              </>
            }
            size={600}
            onClose={() => setOpened("")}
          >
            <BlockDetails block={bucket.blocks.find((block) => block.ulid === opened)} />
          </Dialog>
        )}
      </>
    );
  };
  return <Loaded from={useApi<Bucket>("blocks", { limit: BLOCKS_MAX })}>{show}</Loaded>;
}
