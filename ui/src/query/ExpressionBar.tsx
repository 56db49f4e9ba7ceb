// The editor of a panel with its buttons and its menu.

import type { EditorView } from "@codemirror/view";
import { Button, Menu } from "@mantine/core";
import { useRef, useState } from "react";
import { get, type ApiError } from "../api/client";
import type { Load } from "../api/useLoad";
import { IconButton } from "../components/Icon";
import { copy, download } from "../lib/export";
import { addToHistory } from "../lib/settings";
import { CostEstimate } from "./CostEstimate";
import { Editor, setText } from "./Editor";
import { HistoryDialog } from "./HistoryDialog";
import { MetricExplorer } from "./MetricExplorer";
import type { PanelProps } from "./panelState";
import { QueryError } from "./QueryError";
import { curlCommand, resultCsv } from "./resultExport";
import type { Result } from "./useResult";

export type PanelActions = { onDuplicate: () => void; onRemove: () => void };
type Props = PanelProps & PanelActions & { load: Load<Result> };

function PanelMenu({
  panel,
  change,
  load: { value: result },
  onFormat,
  onDuplicate,
  onRemove,
}: Props & { onFormat: () => void }) {
  return (
    <Menu position="bottom-end" shadow="md" withInitialFocusPlaceholder={false}>
      <Menu.Target>
        <IconButton icon="more" label="More" />
      </Menu.Target>
      <Menu.Dropdown>
        <Menu.Item onClick={onFormat}>Format expression</Menu.Item>
        <Menu.Item onClick={() => change({ tree: !panel.tree })}>{panel.tree ? "Hide" : "Show"} tree view</Menu.Item>
        <Menu.Divider />
        <Menu.Item disabled={!result} onClick={() => download("query.csv", resultCsv(result!))}>
          Download CSV
        </Menu.Item>
        <Menu.Item disabled={!result} onClick={() => download("query.json", JSON.stringify(result!.series))}>
          Download JSON
        </Menu.Item>
        <Menu.Item disabled={!result} onClick={() => copy(curlCommand(result!))}>
          Copy as curl
        </Menu.Item>
        <Menu.Divider />
        <Menu.Item onClick={onDuplicate}>Duplicate query</Menu.Item>
        <Menu.Item onClick={onRemove}>Remove query</Menu.Item>
      </Menu.Dropdown>
    </Menu>
  );
}

export function ExpressionBar(props: Props) {
  const { panel, change, load } = props;
  const view = useRef<EditorView>(null);
  const [draft, setDraft] = useState<{ text: string; isValid?: boolean; error?: ApiError }>({ text: panel.expr });
  const [dialog, setDialog] = useState("");
  const run = (expr: string) => {
    addToHistory(expr);
    if (expr === panel.expr) load.reload();
    else change({ expr, selected: [] });
  };
  const format = () =>
    get<string>("format_query", { query: draft.text }).then(
      ({ data }) => setText(view.current!, data),
      (error) => setDraft((latest) => (latest === draft ? { ...draft, error } : latest)),
    );
  const pick = (text: string) => {
    const editor = view.current!;
    if (dialog === "history") setText(editor, text);
    else editor.dispatch(editor.state.replaceSelection(text));
    setDialog("");
    editor.focus();
  };
  const canStop = load.loading && draft.text === panel.expr;
  return (
    <>
      <div className="expression">
        <Editor view={view} expr={panel.expr} onEdit={(text, isValid) => setDraft({ text, isValid })} onRun={run} />
        <div className="row">
          <Button variant="filled" w={86} onClick={() => (canStop ? load.cancel() : run(draft.text))}>
            {canStop ? "Stop" : "Execute"}
          </Button>
          <IconButton icon="search" label="Metric explorer" onClick={() => setDialog("metrics")} />
          <IconButton icon="clock" label="History" onClick={() => setDialog("history")} />
          <PanelMenu {...props} onFormat={format} />
        </div>
      </div>
      {draft.error && <QueryError expr={draft.text} error={draft.error} />}
      <CostEstimate panel={panel} draft={draft.isValid && draft.text !== panel.expr ? draft.text : ""} />
      {dialog === "metrics" && <MetricExplorer panel={panel} onPick={pick} onClose={() => setDialog("")} />}
      {dialog === "history" && <HistoryDialog onPick={pick} onClose={() => setDialog("")} />}
    </>
  );
}
