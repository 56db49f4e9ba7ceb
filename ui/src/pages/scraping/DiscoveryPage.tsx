// /service-discovery: the labels of each target before and after relabelling, and what each rule did.

import { Button } from "@mantine/core";
import { useState } from "react";
import type { DiscoveredTarget, Labels, Targets } from "../../api/types";
import { useApi } from "../../api/useLoad";
import { DataTable, Paged } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Dialog, Disclosure } from "../../components/layout";
import { Badge, LabelList, State } from "../../components/values";
import { groupBy, quote } from "../../lib/labels";
import { useListFilter } from "../useListFilter";
import { JobConfig, NO_JOBS, useJobs } from "./jobs";

type Step = { rule: Record<string, unknown>; output: Labels; keep: boolean };

/** Left out of a rule, as users leave them out. */
const DEFAULTS: Record<string, unknown> = { separator: ";", regex: "(.*)", replacement: "$1" };

function Changes({ before, after }: { before: Labels; after: Labels }) {
  const only = (a: Labels, b: Labels) =>
    Object.keys(a)
      .filter((name) => a[name] !== b[name])
      .map((name) => `${name}=${quote(a[name])}`);
  const [removed, added] = [only(before, after), only(after, before)];
  if (!removed.length && !added.length) return <span className="dim">no change</span>;
  return (
    <span className="labels">
      {removed.map((pair) => (
        <span key={pair} className="bad">
          − {pair}
        </span>
      ))}
      {added.map((pair) => (
        <span key={pair} className="good">
          + {pair}
        </span>
      ))}
    </span>
  );
}

function RelabelSteps({ target: { scrapePool, discoveredLabels } }: { target: DiscoveredTarget }) {
  const answer = useApi<{ steps: Step[] }>("targets/relabel_steps", {
    scrapePool,
    labels: JSON.stringify(discoveredLabels),
  });
  const table = ({ steps }: { steps: Step[] }) => {
    if (!steps.length)
      return (
        <Empty title="This job has no relabel rules">
          Add <code>relabel_configs</code> to change labels or to drop targets.
        </Empty>
      );
    const effect = (i: number) => {
      if (steps[i].keep) return <Changes before={steps[i - 1]?.output ?? discoveredLabels} after={steps[i].output} />;
      return steps[i - 1]?.keep === false ? (
        <span className="dim">not reached</span>
      ) : (
        <Badge tone="bad">drops the target</Badge>
      );
    };
    const rule = (i: number) =>
      Object.entries(steps[i].rule)
        .filter(([name, value]) => DEFAULTS[name] !== value)
        .map(([name, value]) => `${name}: ${JSON.stringify(value)}`);
    return (
      <DataTable
        label="Relabel steps"
        rows={[...steps.keys()]}
        columns={[
          { title: "Step", cell: (i) => i + 1 },
          { title: "Rule", width: "50%", cell: (i) => <pre>{rule(i).join("\n")}</pre> },
          { title: "Effect", cell: effect },
        ]}
      />
    );
  };
  return (
    <>
      <LabelList of={discoveredLabels} />
      <Loaded from={answer}>{table}</Loaded>
    </>
  );
}

const stateOf = (target: DiscoveredTarget) => (target.labels ? "active" : "dropped");

function Job({ name, targets, dropped }: { name: string; targets: DiscoveredTarget[]; dropped: number }) {
  const [opened, setOpened] = useState<DiscoveredTarget>();
  const active = targets.filter((target) => target.labels).length;
  const unlisted = dropped - (targets.length - active);
  return (
    <Disclosure
      className="card"
      open
      title={
        <>
          <h2 className="grow">{name}</h2>
          <State of="active" count={active} />
          <State of="dropped" count={targets.length - active} />
        </>
      }
    >
      {targets.length ? (
        <DataTable
          label="Discovered targets"
          rows={targets}
          size={10}
          columns={[
            { title: "Discovered labels", width: "55%", cell: (t) => <LabelList of={t.discoveredLabels} /> },
            { title: "Target labels", cell: (t) => (t.labels ? <LabelList of={t.labels} /> : <State of="dropped" />) },
            {
              title: "Relabelling",
              numeric: true,
              cell: (t) => <Button onClick={() => setOpened(t)}>Show steps</Button>,
            },
          ]}
        />
      ) : (
        <p>Nothing was discovered. Check the discovery settings in the configuration below.</p>
      )}
      {unlisted > 0 && (
        <p className="dim">
          {unlisted} more were dropped. Raise <code>keep_dropped_targets</code> to list them.
        </p>
      )}
      <Disclosure title="Configuration of this job">
        <JobConfig job={name} />
      </Disclosure>
      {opened && (
        <Dialog title="Relabel steps" onClose={() => setOpened(undefined)}>
          <RelabelSteps target={opened} />
        </Dialog>
      )}
    </Disclosure>
  );
}

export function DiscoveryPage() {
  // Dropped targets can be a hundred megabytes, so this page does not refresh itself.
  const { targets, jobs, choice } = useJobs("any", 0);
  const filter = useListFilter("state", { active: "Active", dropped: "Dropped" });
  const list = ({ activeTargets, droppedTargets, droppedTargetCounts }: Targets) => {
    if (!jobs.length) return NO_JOBS;
    const all = [...activeTargets, ...droppedTargets];
    const byJob = groupBy(
      all.filter(
        (t) =>
          filter.allows(stateOf(t)) &&
          filter.matches(
            { ...t.discoveredLabels, ...t.labels },
            `${t.scrapePool} ${Object.values(t.discoveredLabels)}`,
          ),
      ),
      (t) => t.scrapePool,
    );
    return (
      <>
        <div className="row">
          {choice}
          {filter.controls(all.map(stateOf))}
          <Button onClick={targets.reload}>Refresh</Button>
        </div>
        <Paged items={jobs.filter((job) => byJob.has(job) || !filter.isActive)} size={10}>
          {(shown) =>
            shown.map((job) => (
              <Job
                key={job}
                name={job}
                targets={byJob.get(job) ?? []}
                dropped={filter.isActive ? 0 : droppedTargetCounts[job]}
              />
            ))
          }
        </Paged>
      </>
    );
  };
  return <Loaded from={targets}>{list}</Loaded>;
}
