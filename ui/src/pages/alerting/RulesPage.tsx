// /rules: all rule groups, which node evaluates them, and how their last evaluation went.

import type { Rule, Rules } from "../../api/types";
import { REFRESH_MS, useApi } from "../../api/useLoad";
import { Paged } from "../../components/DataTable";
import { Loaded } from "../../components/feedback";
import { Card, Disclosure } from "../../components/layout";
import { Badge, State, Time } from "../../components/values";
import { formatDuration } from "../../lib/time";
import { formatSeconds, plural } from "../../lib/units";
import { useListFilter } from "../useListFilter";
import { LoadErrors, NoRules, RuleDefinition, useClusterRules } from "./RuleDefinition";

function RuleRow({ rule }: { rule: Rule }) {
  return (
    <Disclosure
      className="rule"
      open={rule.health === "err"}
      title={
        <>
          <Badge>{rule.type === "alerting" ? "alert" : "record"}</Badge>
          <code className="grow">{rule.name}</code>
          {["firing", "pending"].includes(rule.state!) && <State of={rule.state!} />}
          <span className="dim">{formatSeconds(rule.evaluationTime)}</span>
          <State of={rule.health} />
        </>
      }
    >
      <RuleDefinition rule={rule} />
    </Disclosure>
  );
}

export function RulesPage() {
  const rules = useApi<Rules>("rules", { exclude_alerts: "true" }, REFRESH_MS);
  const cluster = useClusterRules();
  const filter = useListFilter("health", { ok: "OK", err: "Failing", unknown: "Unknown" });
  const list = ({ groups }: Rules) => {
    if (!groups.length) return <NoRules title="No rules" />;
    const found = groups.map((group) => ({
      ...group,
      rules: group.rules.filter(
        (rule) =>
          filter.allows(rule.health) &&
          filter.matches(rule.labels ?? {}, `${rule.name} ${rule.query} ${group.name} ${group.file}`),
      ),
    }));
    return (
      <>
        <div className="row">{filter.controls(groups.flatMap((group) => group.rules.map((rule) => rule.health)))}</div>
        <Paged items={found.filter((group) => group.rules.length || !filter.isActive)} size={20}>
          {(shown) =>
            shown.map(({ name, file, rules, interval, lastEvaluation, evaluationTime }) => {
              const owner = cluster?.groups.find((one) => one.name === name && one.file === file);
              return (
                <Card
                  key={`${file} ${name}`}
                  title={name}
                  aside={
                    <>
                      {!!owner?.missedEvaluations && (
                        <Badge tone="warn">{plural(owner.missedEvaluations, "missed evaluation")}</Badge>
                      )}
                      {owner?.node && <span className="dim">evaluated by {owner.node}</span>}
                    </>
                  }
                >
                  <p className="dim">
                    {file} · every {formatDuration(interval)} · last run <Time ago at={lastEvaluation} /> · took{" "}
                    {formatSeconds(evaluationTime)}
                  </p>
                  {rules.length > 0 && (
                    <Paged items={rules}>
                      {(page) => (
                        <div>
                          {page.map((rule, i) => (
                            <RuleRow key={`${rule.name} ${i}`} rule={rule} />
                          ))}
                        </div>
                      )}
                    </Paged>
                  )}
                </Card>
              );
            })
          }
        </Paged>
      </>
    );
  };
  return (
    <>
      <LoadErrors of={cluster} />
      <Loaded from={rules}>{list}</Loaded>
    </>
  );
}
