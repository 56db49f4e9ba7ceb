// Keys that work on every page, and the list of all keys.

import { useWindowEvent } from "@mantine/hooks";
import { useRef, useState } from "react";
import { Dialog, Properties } from "../components/layout";
import { useSettings } from "../lib/settings";
import { openPage, PAGES } from "./pages";

const KEYS = {
  Enter: "Run the query",
  "Shift+Enter": "New line",
  "Ctrl+Space": "Show completions; Tab takes one",
  "Ctrl+↑ ↓": "Earlier and later queries",
  "Drag, Ctrl+wheel": "Zoom the graph; a double click zooms out",
  "+ − [ ]": "In the graph: zoom and move",
  "← → ↑ ↓": "In the graph: read points and series",
  "/": "Go to the expression or the filter",
  "?": "This list",
  ...Object.fromEntries(PAGES.filter((page) => page.key).map((page) => [`g ${page.key}`, page.title])),
};

export function Shortcuts() {
  const [isOpen, setOpen] = useState(false);
  const { shortcuts } = useSettings();
  const previous = useRef("");
  useWindowEvent("keydown", (event) => {
    const isTyping = (event.target as Element).closest?.("input, select, textarea, [contenteditable], [role=dialog]");
    if (!shortcuts || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
    const page = previous.current === "g" && PAGES.find((page) => page.key === event.key);
    previous.current = event.key;
    if (page) openPage(page.path);
    else if (event.key === "?") setOpen(true);
    else if (event.key === "/") document.querySelector<HTMLElement>(".cm-content, .filter input")?.focus();
    else return;
    event.preventDefault();
  });
  return (
    <>
      <button className="link" onClick={() => setOpen(true)}>
        Keyboard shortcuts
      </button>
      {isOpen && (
        <Dialog title="Keyboard shortcuts" size={520} onClose={() => setOpen(false)}>
          <Properties of={KEYS} />
        </Dialog>
      )}
    </>
  );
}
