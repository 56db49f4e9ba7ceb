// Blocks of /api/v1/blocks and their arrangement on a timeline. Times are milliseconds here, as in meta.json.

import type { Labels } from "../../api/types";
import { groupBy, selector } from "../../lib/labels";
import { formatDuration } from "../../lib/time";

export type Block = {
  ulid: string;
  minTime: number;
  maxTime: number;
  stats?: { numSeries?: number; numSamples?: number; numChunks?: number };
  compaction: { level: number; sources?: string[] };
  thanos?: { labels?: Labels; downsample?: { resolution: number }; source?: string; files?: { size_bytes?: number }[] };
  koios: {
    open: boolean;
    owners?: string[];
    damaged: string | null;
    superseded: boolean;
    deletionMarkedAt: string | null;
    noCompact: unknown;
    noDownsample: unknown;
    seriesDeletedAt: string | null;
  };
};

export const labelsOf = (block: Block) => block.thanos?.labels ?? {};
const resolutionMs = (block: Block) => block.thanos?.downsample?.resolution ?? 0;
export const resolutionOf = (block: Block) =>
  resolutionMs(block) ? formatDuration(resolutionMs(block) / 1000) : "raw";

/** NaN if meta.json does not list the files. */
export const sizeOf = (block: Block) =>
  block.thanos?.files?.reduce((sum, file) => sum + (file.size_bytes ?? 0), 0) || NaN;

/** Whether a block only waits for its deletion. */
export const isReplaced = ({ koios }: Block) => koios.superseded || !!koios.deletionMarkedAt;

export function marksOf({ koios }: Block): string[] {
  const marks = {
    damaged: koios.damaged,
    deletion: koios.deletionMarkedAt,
    superseded: koios.superseded,
    "no-compact": koios.noCompact,
    "no-downsample": koios.noDownsample,
    "series-deleted": koios.seriesDeletedAt,
  };
  return Object.entries(marks)
    .filter(([, value]) => value || value === "")
    .map(([name]) => name);
}

const byStart = (blocks: Block[]) => blocks.toSorted((a, b) => a.minTime - b.minTime);

/** The blocks that share a time with another one of their stream and resolution. */
export function overlapping(blocks: Block[]): Block[] {
  const found = new Set<Block>();
  for (const [first, ...rest] of groupBy(
    byStart(blocks),
    (block) => selector(labelsOf(block)) + resolutionOf(block),
  ).values()) {
    let longest = first;
    for (const block of rest) {
      if (block.minTime < longest.maxTime) found.add(block).add(longest);
      if (block.maxTime > longest.maxTime) longest = block;
    }
  }
  return [...found];
}

/** The rows of one stream, by resolution and level. Blocks that overlap get separate lanes of their row. */
export function timelineRows(blocks: Block[]): { title: string; lanes: Block[][] }[] {
  const sorted = byStart(blocks).sort(
    (a, b) => resolutionMs(a) - resolutionMs(b) || a.compaction.level - b.compaction.level,
  );
  return [...groupBy(sorted, (block) => `${resolutionOf(block)} · level ${block.compaction.level}`)].map(
    ([title, row]) => {
      const lanes: Block[][] = [];
      for (const block of row) {
        const free = lanes.find((lane) => lane.at(-1)!.maxTime <= block.minTime);
        if (free) free.push(block);
        else lanes.push([block]);
      }
      return { title, lanes };
    },
  );
}
