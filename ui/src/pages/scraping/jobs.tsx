// What the pages of targets and service discovery share: the choice of a job, and the targets by job.

import type { Targets } from "../../api/types";
import { useApi } from "../../api/useLoad";
import { Empty, Loaded } from "../../components/feedback";
import { Choice } from "../../components/inputs";
import { useParam } from "../../lib/location";

const EXAMPLE = `scrape_configs:
  - job_name: node
    static_configs:
      - targets: [localhost:9100]`;

export const NO_JOBS = (
  <Empty title="No scrape jobs" example={EXAMPLE}>
    Add a job to the configuration and reload.
  </Empty>
);

export function useJobs(state: "active" | "any", refreshMs: number) {
  const [pool, setPool] = useParam("pool");
  const targets = useApi<Targets>("targets", { state, scrapePool: pool }, refreshMs);
  const own = useApi<{ scrapePools: string[] }>("scrape_pools").value?.data.scrapePools ?? [];
  const { activeTargets = [], droppedTargets = [] } = targets.value?.data ?? {};
  // Other nodes and external stores may have further jobs.
  const all = [
    ...new Set([...own, ...[...activeTargets, ...droppedTargets].map((target) => target.scrapePool)]),
  ].sort();
  return {
    targets,
    jobs: pool ? [pool] : all,
    choice: <Choice label="Job" options={[["", "All jobs"], ...all]} value={pool} onChange={setPool} />,
  };
}

export function JobConfig({ job }: { job: string }) {
  return (
    <Loaded from={useApi<{ yaml: string }>("scrape_pools/config", { scrapePool: job })}>
      {({ yaml }) => <pre>{yaml}</pre>}
    </Loaded>
  );
}
