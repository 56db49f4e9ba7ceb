// Whether the sections of a list are open, and the buttons that open or close them all.

import { Button } from "@mantine/core";
import { useMemo, useState } from "react";
import { useSearch } from "../lib/location";

/**
 * Until a button is used, a short list is open. That is decided for each filter and each load, so that a refresh folds
 * nothing under the reader. `key` belongs on the list: it undoes what was opened or closed singly.
 */
export function useFolding(isShort: boolean, isLoading = false) {
  const wasShort = useMemo(() => isShort, [useSearch(), isLoading]);
  const [chosen, setChosen] = useState<{ open?: boolean; key: number }>({ key: 0 });
  const choose = (open: boolean) => setChosen({ open, key: chosen.key + 1 });
  return {
    open: chosen.open ?? wasShort,
    /** For sections that only the button opens. */
    isExpanded: !!chosen.open,
    key: chosen.key,
    controls: (
      <div className="joined">
        <Button onClick={() => choose(true)}>Expand all</Button>
        <Button onClick={() => choose(false)}>Collapse all</Button>
      </div>
    ),
  };
}
