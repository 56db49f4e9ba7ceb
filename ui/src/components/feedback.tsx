// What a page shows instead of data or beside it: progress, errors, warnings, and what to do if there is nothing.

import { Button } from "@mantine/core";
import type { ReactNode } from "react";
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

export function Loaded<T>({ from, children }: { from: Load<Answer<T>>; children: (data: T) => ReactNode }) {
  const { value, error, loading } = from;
  return (
    <>
      {error && (
        <Notice tone={error.type === "starting" ? "neutral" : "bad"} title={value && "The data below is out of date"}>
          {error.message}
          <Button onClick={from.reload}>Try again</Button>
        </Notice>
      )}
      {loading && <div className="progress" role="progressbar" aria-label="Loading" />}
      {value && <Notes {...value} />}
      {value && children(value.data)}
    </>
  );
}
