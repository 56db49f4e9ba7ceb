// What a page shows instead of data or beside it: progress, errors, warnings, and what to do if there is nothing.

import { Button } from "@mantine/core";
import { useId, useLayoutEffect, useSyncExternalStore, type ReactNode } from "react";
import type { Answer } from "../api/client";
import type { Load } from "../api/useLoad";
import { useZone } from "../lib/settings";
import { localizeTimes } from "../lib/time";

export type Tone = "good" | "warn" | "bad" | "neutral";

export function Notice({ tone, title, children }: { tone: Tone; title?: string; children: ReactNode }) {
  return (
    <div className={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      {title && <strong>{title}</strong>}
      {children}
    </div>
  );
}

export function Notes({ warnings = [], infos = [] }: { warnings?: string[]; infos?: string[] }) {
  const zone = useZone();
  return [...new Set([...warnings, ...infos])].map((text) => (
    <Notice key={text} tone={warnings.includes(text) ? "warn" : "neutral"}>
      {localizeTimes(text, zone)}
    </Notice>
  ));
}

/** The warnings of each loaded part of the page, in the order in which the parts came. */
const pageWarnings = new Map<string, string[]>();
const listeners = new Set<() => void>();

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => void listeners.delete(listener);
}

/** Several parts of a page get the same warning, such as that of a node that is down. Only the first shows it. */
function PageNotes({ warnings = [], infos }: { warnings?: string[]; infos?: string[] }) {
  const id = useId();
  useLayoutEffect(() => {
    pageWarnings.set(id, warnings);
    listeners.forEach((listener) => listener());
    return () => {
      pageWarnings.delete(id);
      listeners.forEach((listener) => listener());
    };
  }, [JSON.stringify(warnings)]);
  const isFirst = (text: string) => [...pageWarnings].find(([, texts]) => texts.includes(text))?.[0] === id;
  const own = useSyncExternalStore(subscribe, () => JSON.stringify(warnings.filter(isFirst)));
  return <Notes warnings={JSON.parse(own)} infos={infos} />;
}

export function Empty({ title, example, children }: { title: string; example?: string; children: ReactNode }) {
  return (
    <div className="empty">
      <strong>{title}</strong>
      <div>{children}</div>
      {example && <pre>{example}</pre>}
    </div>
  );
}

export const NO_MATCH = <Empty title="Nothing matches the filter">Shorten or clear it to see more.</Empty>;

type Progress = { from: Load<unknown>; label: string; failure: ReactNode };

/** What all loaded data has above it: the failure, the progress, and a mark if it is not the answer to the last request. */
export function LoadState({ from: { value, error, loading, isLate }, label, failure }: Progress) {
  return (
    <>
      {failure}
      {loading && <div className="progress" role="progressbar" aria-label={label} />}
      {value !== undefined && (error || isLate) && (
        <Notice tone="warn" title="The data below is out of date">
          {error ? "It is the last that has arrived." : "It belongs to the previous request."}
        </Notice>
      )}
    </>
  );
}

export function Loaded<T>({ from, children }: { from: Load<Answer<T>>; children: (data: T) => ReactNode }) {
  const { value, error } = from;
  const failure = error && (
    <Notice tone={error.type === "starting" ? "neutral" : "bad"}>
      {error.message}
      <Button onClick={from.reload}>Try again</Button>
    </Notice>
  );
  return (
    <>
      <LoadState from={from} label="Loading" failure={failure} />
      {value && <PageNotes {...value} />}
      {value && children(value.data)}
    </>
  );
}
