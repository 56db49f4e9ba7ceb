// The PromQL editor: completion, highlighting, mistakes marked while typing, history by keyboard.

import {
  acceptCompletion,
  autocompletion,
  closeBrackets,
  closeBracketsKeymap,
  closeCompletion,
  completionStatus,
  moveCompletionSelection,
} from "@codemirror/autocomplete";
import { history, historyKeymap, insertNewlineAndIndent, standardKeymap } from "@codemirror/commands";
import { bracketMatching, syntaxHighlighting } from "@codemirror/language";
import { Compartment } from "@codemirror/state";
import { EditorView, keymap, placeholder, type KeyBinding } from "@codemirror/view";
import { PromQLExtension } from "@prometheus-io/codemirror-promql";
import { useEffect, useRef, useState, type RefObject } from "react";
import { apiUrl } from "../api/client";
import { highlighter } from "../lib/highlight";
import { useSettings } from "../lib/settings";
import { hasSyntaxError } from "./syntax";

/** Names are completed from this much of the past, so that typing does not open old blocks. */
const COMPLETION_RANGE_MS = 12 * 3_600_000;
/** Beside long metric names there is no room for the help text. */
const HELP_BELOW_LIST = { style: "top: calc(100% + 4px); max-width: 100%" };

type Props = {
  view: RefObject<EditorView | null>;
  expr: string;
  onEdit: (text: string, isValid: boolean) => void;
  onRun: (text: string) => void;
};

export function setText(view: EditorView, text: string) {
  const insert = view.state.toText(text);
  if (!insert.eq(view.state.doc))
    view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert }, selection: { anchor: insert.length } });
}

function keys(latest: RefObject<Props & { history: string[] }>): KeyBinding[] {
  const recall = (by: number) => (view: EditorView) => {
    const { history } = latest.current;
    const text = history[history.indexOf(view.state.doc.toString()) + by];
    if (text) setText(view, text);
    return true;
  };
  const run = (view: EditorView) => {
    closeCompletion(view);
    latest.current.onRun(view.state.doc.toString());
    return true;
  };
  const complete = (view: EditorView) =>
    completionStatus(view.state) === "active" &&
    (acceptCompletion(view) || (moveCompletionSelection(true)(view) && acceptCompletion(view)));
  return [
    { key: "Enter", run, shift: insertNewlineAndIndent },
    { key: "Mod-Enter", run },
    { key: "Tab", run: complete },
    { key: "Mod-ArrowUp", run: recall(1) },
    { key: "Mod-ArrowDown", run: recall(-1) },
    ...closeBracketsKeymap,
    ...standardKeymap,
    ...historyKeymap,
  ];
}

const optional = new Compartment();

export function Editor(props: Props) {
  const { view, expr } = props;
  const { completion, linter, highlighting, history: queries } = useSettings();
  const parent = useRef<HTMLDivElement>(null);
  const latest = useRef({ ...props, history: queries });
  latest.current = { ...props, history: queries };
  const [promql] = useState(() =>
    new PromQLExtension().setComplete({
      remote: { url: "", apiPrefix: apiUrl("").slice(0, -1), httpMethod: "GET", lookbackInterval: COMPLETION_RANGE_MS },
    }),
  );
  useEffect(() => {
    const extensions = [
      history(),
      closeBrackets(),
      bracketMatching(),
      // Nothing is preselected, so Enter runs what was typed and not a longer name.
      autocompletion({ selectOnOpen: false, icons: false, interactionDelay: 0, positionInfo: () => HELP_BELOW_LIST }),
      keymap.of(keys(latest)),
      placeholder("Type a PromQL expression and press Enter"),
      optional.of([]),
      EditorView.lineWrapping,
      EditorView.contentAttributes.of({ "aria-label": "Expression" }),
      EditorView.updateListener.of(({ docChanged, view }) => {
        if (!docChanged) return;
        const text = view.state.doc.toString();
        latest.current.onEdit(text, !hasSyntaxError(text) && !(promql.getLinter().promQL()(view) as unknown[]).length);
      }),
    ];
    const made = (view.current = new EditorView({ parent: parent.current!, doc: expr, extensions }));
    made.dispatch({ selection: { anchor: made.state.doc.length } });
    if (!expr) made.focus();
    return () => {
      made.destroy();
      promql.destroy();
    };
  }, []);
  useEffect(() => {
    const language = promql.activateCompletion(completion).activateLinter(linter).asExtension();
    view.current!.dispatch({
      effects: optional.reconfigure([language, highlighting ? syntaxHighlighting(highlighter) : []]),
    });
  }, [completion, linter, highlighting]);
  useEffect(() => setText(view.current!, expr), [expr]);
  return <div className="editor" ref={parent} />;
}
