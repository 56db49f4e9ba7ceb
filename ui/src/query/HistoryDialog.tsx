// The queries that ran in this browser, newest first.

import { Button } from "@mantine/core";
import { useState } from "react";
import { Paged } from "../components/DataTable";
import { Empty } from "../components/feedback";
import { FilterInput } from "../components/inputs";
import { Dialog } from "../components/layout";
import { Expr } from "../components/values";
import { changeSettings, useSettings } from "../lib/settings";

export function HistoryDialog({ onPick, onClose }: { onPick: (expr: string) => void; onClose: () => void }) {
  const { history } = useSettings();
  const [filter, setFilter] = useState("");
  const found = history.filter((expr) => expr.toLowerCase().includes(filter.toLowerCase()));
  return (
    <Dialog title="History" onClose={onClose}>
      <div className="row">
        <FilterInput hint="Filter" value={filter} onChange={setFilter} />
        <Button onClick={() => changeSettings({ history: [] })}>Clear history</Button>
      </div>
      {history.length ? (
        <Paged items={found} size={15}>
          {(shown) =>
            shown.map((expr) => (
              <button key={expr} className="item" onClick={() => onPick(expr)}>
                <Expr text={expr} />
              </button>
            ))
          }
        </Paged>
      ) : (
        <Empty title="No queries yet">Queries that you run are kept here, in this browser only.</Empty>
      )}
    </Dialog>
  );
}
