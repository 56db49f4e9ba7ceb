// What the expression being typed would cost, before it runs.

import { useDebouncedValue } from "@mantine/hooks";
import { get } from "../api/client";
import { useLoad } from "../api/useLoad";
import { Badge } from "../components/values";
import { useSettings } from "../lib/settings";
import { now } from "../lib/time";
import { formatBytes, formatValue, plural } from "../lib/units";
import { queryParams, type Panel } from "./panelState";

const PAUSE_MS = 300;
const HEAVY_SAMPLES = 20_000_000;

type Cost = {
  series: number;
  samples: number;
  bytes: number;
  complete: boolean;
  selectors: { selector: string }[];
  refusal: string | null;
  advice: string | null;
};

export function CostEstimate({ panel, draft }: { panel: Panel; draft: string }) {
  const [expr] = useDebouncedValue(draft, PAUSE_MS);
  const isWanted = useSettings().estimate && expr.trim() && expr === draft;
  const params = (time: number) => queryParams({ ...panel, expr }, panel.end ?? time);
  // Errors are not shown here: the query reports them when it runs.
  const cost = useLoad(isWanted ? params(0) : null, (init) => get<Cost>("query_cost", params(now()), init)).value?.data;
  const isHeavy = cost && cost.samples > HEAVY_SAMPLES;
  return (
    <div className="estimate dim" role="status" aria-label="Estimated cost">
      {cost && (
        <>
          <Badge tone={cost.refusal ? "bad" : isHeavy ? "warn" : "good"}>
            {cost.refusal ? "over the limit" : isHeavy ? "heavy" : "cheap"}
          </Badge>{" "}
          Would read {cost.complete ? "about" : "at least"} {plural(cost.series, "series")},{" "}
          {formatValue(cost.samples, "number", 2)} samples, {formatBytes(cost.bytes)}.{" "}
          {cost.refusal ?? (isHeavy && `The largest part is ${cost.selectors[0]?.selector}. ${cost.advice ?? ""}`)}
        </>
      )}
    </div>
  );
}
