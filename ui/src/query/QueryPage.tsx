// /query: one or more panels, whose state is in the address.

import { Button } from "@mantine/core";
import { useMemo, useRef } from "react";
import { Icon } from "../components/Icon";
import { CopyButton } from "../components/inputs";
import { navigate, useSearch } from "../lib/location";
import { now } from "../lib/time";
import { NEW_PANEL, PANELS_MAX, panelsLink, readPanels, type Panel } from "./panelState";
import { QueryPanel } from "./QueryPanel";

export function QueryPage() {
  const search = useSearch();
  const panels = useMemo(() => readPanels(search), [search]);
  // A panel keeps its key, and with it the text being typed, when one above it is added or removed.
  const keys = useRef<number[]>([]).current;
  const newKey = () => Math.max(0, ...keys) + 1;
  while (keys.length < panels.length) keys.push(newKey());
  const splice = (at: number, removed: number, ...added: Panel[]) => {
    keys.splice(at, removed, ...added.map(newKey));
    navigate(panelsLink(panels.toSpliced(at, removed, ...added)));
  };
  const absolute = (of: Panel[]) => new URL(panelsLink(of), location.origin + location.pathname).href;
  return (
    <>
      {panels.map((panel, i) => (
        <QueryPanel
          key={keys[i]}
          panel={panel}
          change={(changes) => navigate(panelsLink(panels.with(i, { ...panel, ...changes })), "filter" in changes)}
          onDuplicate={() => splice(i + 1, 0, panel)}
          onRemove={() => splice(i, 1)}
        />
      ))}
      <div className="row">
        <Button
          leftSection={<Icon name="plus" />}
          disabled={panels.length >= PANELS_MAX}
          onClick={() => splice(panels.length, 0, NEW_PANEL)}
        >
          Add query
        </Button>
        <span className="grow" />
        <CopyButton text={() => absolute(panels)}>Copy link</CopyButton>
        <CopyButton text={() => absolute(panels.map((panel) => ({ ...panel, end: panel.end ?? Math.floor(now()) })))}>
          Copy link with fixed time
        </CopyButton>
      </div>
    </>
  );
}
