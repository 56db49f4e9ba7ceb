// Time, display and options of a panel.

import { Button, Checkbox } from "@mantine/core";
import { useState } from "react";
import { ApplyInput, Choice, RangeInput, TimeInput, Toggle } from "../components/inputs";
import { formatDuration, parseDuration } from "../lib/time";
import { UNITS } from "../lib/units";
import type { Panel, PanelProps } from "./panelState";

const WEEK = 7 * 86_400;
const text = (seconds?: number) => (seconds ? formatDuration(seconds) : "");

function DisplayOptions({ panel, change }: PanelProps) {
  const setStep = (input: string) =>
    input && !parseDuration(input) ? "Write it like 30s" : change({ step: parseDuration(input) });
  const setMinimum = (input: string) =>
    Number.isFinite(+input) ? change({ yMin: input ? +input : undefined }) : "Write a number";
  return (
    <>
      <Choice
        showLabel
        label="Unit"
        options={[["", "from metric name"], ...UNITS]}
        value={panel.unit ?? ""}
        onChange={(unit) => change({ unit: UNITS.find((one) => one === unit) })}
      />
      {panel.tab === "graph" && (
        <>
          <Choice
            showLabel
            label="Resolution"
            options={["low", "medium", "high"]}
            value={panel.density}
            onChange={(density) => change({ density: density as Panel["density"], step: undefined })}
          />
          <ApplyInput label="Step" placeholder="from resolution" value={text(panel.step)} apply={setStep} />
          <ApplyInput
            label="Y axis starts at"
            placeholder="lowest value"
            value={`${panel.yMin ?? ""}`}
            apply={setMinimum}
          />
        </>
      )}
    </>
  );
}

function Options({ panel, change }: PanelProps) {
  return (
    <div className="options">
      <DisplayOptions panel={panel} change={change} />
      <Choice
        showLabel
        label="Compare with earlier"
        options={[["", "off"], "1h", "1d", "1w", "4w", "52w"]}
        value={text(panel.compare)}
        onChange={(value) => change({ compare: parseDuration(value) })}
      />
      <Choice
        showLabel
        label="Refresh every"
        options={[["", "off"], "5s", "15s", "1m", "5m"]}
        value={text(panel.refresh)}
        onChange={(value) => change({ refresh: parseDuration(value) })}
      />
      <Choice
        showLabel
        label="Downsampling"
        options={[["", "default"], "auto", ["0s", "raw data only"], ["5m", "up to 5m"], ["1h", "up to 1h"]]}
        value={panel.resolution}
        onChange={(resolution) => change({ resolution })}
      />
      <Choice
        showLabel
        label="If data is missing"
        options={[
          ["", "default"],
          ["1", "answer and warn"],
          ["0", "fail"],
        ]}
        value={panel.partial}
        onChange={(partial) => change({ partial })}
      />
      <ApplyInput
        label="Only these stores"
        placeholder="host:port, …"
        value={panel.stores.join(", ")}
        apply={(input) => change({ stores: input.split(/[\s,]+/).filter(Boolean) })}
      />
      <Checkbox
        label="Deduplicate"
        mb={5}
        checked={panel.dedup}
        onChange={(event) => change({ dedup: event.target.checked })}
      />
    </div>
  );
}

export function Controls({ panel, change }: PanelProps) {
  // Options from a link that change which data is read must not stay hidden.
  const [showsOptions, setShowsOptions] = useState(!panel.dedup || panel.stores.length > 0);
  const isGraph = panel.tab === "graph";
  return (
    <>
      <div className="row">
        {isGraph && <RangeInput value={panel.range} onChange={(range) => change({ range })} />}
        <TimeInput
          label={isGraph ? "End" : "Time"}
          value={panel.end}
          step={isGraph ? panel.range / 2 : 300}
          onChange={(end) => change({ end })}
        />
        <span className="grow roomy" />
        {isGraph && (
          <Choice
            label="Display"
            options={[
              ["lines", "Lines"],
              ["stacked", "Stacked"],
              ["heatmap", "Heat map"],
            ]}
            value={panel.mode}
            onChange={(mode) => change({ mode })}
          />
        )}
        {isGraph && (
          <Toggle value={panel.exemplars} onChange={(exemplars) => change({ exemplars })}>
            Exemplars
          </Toggle>
        )}
        {panel.tab !== "explain" && (
          <Toggle value={!!panel.compare} onChange={(on) => change({ compare: on ? WEEK : undefined })}>
            Compare with {(panel.compare ?? WEEK) === WEEK ? "last week" : `${text(panel.compare)} earlier`}
          </Toggle>
        )}
        <Button aria-expanded={showsOptions} onClick={() => setShowsOptions(!showsOptions)}>
          Options
        </Button>
      </div>
      {showsOptions && <Options panel={panel} change={change} />}
    </>
  );
}
