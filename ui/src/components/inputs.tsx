// Input fields and buttons that several pages use.

import { Button, NativeSelect, TextInput, type TextInputProps } from "@mantine/core";
import { useState, type ReactNode } from "react";
import { copy } from "../lib/export";
import { useZone } from "../lib/settings";
import { formatDuration, formatTime, now, parseDuration, parseTime } from "../lib/time";
import { Icon, IconButton } from "./Icon";

type Field<T> = { value: T; onChange: (value: T) => void };

export function FilterInput({
  value,
  onChange,
  hint = 'Filter by words or label="value"',
}: Field<string> & { hint?: string }) {
  return (
    <TextInput
      className="filter"
      type="search"
      aria-label="Filter"
      data-autofocus
      placeholder={hint}
      leftSection={<Icon name="search" />}
      value={value}
      onChange={(event) => onChange(event.target.value)}
    />
  );
}

type ChoiceProps = Field<string> & {
  label: string;
  options: (string | [value: string, text: string])[];
  showLabel?: boolean;
};

/** A value from a link is shown even if it is not among the options. */
export function Choice({ label, value, onChange, options, showLabel }: ChoiceProps) {
  const texts = new Map(options.map((option) => (typeof option === "string" ? [option, option] : option)));
  const data = [...texts.set(value, texts.get(value) ?? value)].map(([value, label]) => ({ value, label }));
  return (
    <NativeSelect
      className="choice"
      label={showLabel && label}
      aria-label={label}
      title={label}
      data={data}
      value={value}
      onChange={(event) => onChange(event.target.value)}
    />
  );
}

/** Applies its text on Enter or when it loses the focus. `apply` returns a message if the text is not valid. */
export function ApplyInput({
  value,
  apply,
  ...rest
}: TextInputProps & { value: string; apply: (text: string) => string | void }) {
  const [draft, setDraft] = useState<{ text: string; replaces: string; error?: string }>();
  const shown = draft?.replaces === value ? draft : undefined;
  const finish = () => {
    const error = shown && apply(shown.text.trim());
    setDraft(error ? { ...shown, error } : undefined);
  };
  return (
    <TextInput
      {...rest}
      value={shown?.text ?? value}
      error={shown?.error}
      onChange={(event) => setDraft({ text: event.target.value, replaces: value })}
      onBlur={finish}
      onKeyDown={(event) => event.key === "Enter" && finish()}
    />
  );
}

const RANGES = "1s 10s 1m 5m 15m 30m 1h 2h 6h 12h 1d 2d 1w 2w 4w 8w 26w 1y 2y"
  .split(" ")
  .map((text) => parseDuration(text)!);

export function RangeInput({ value, onChange }: Field<number>) {
  const apply = (text: string) => {
    const range = parseDuration(text);
    return range ? onChange(range) : "Write it like 1h30m";
  };
  return (
    <div className="joined">
      <IconButton
        icon="minus"
        label="Shorter range"
        onClick={() => onChange(RANGES.findLast((r) => r < value) ?? value)}
      />
      <ApplyInput aria-label="Range" title="Range" w={84} value={formatDuration(value)} apply={apply} />
      <IconButton icon="plus" label="Longer range" onClick={() => onChange(RANGES.find((r) => r > value) ?? value)} />
    </div>
  );
}

type TimeProps = Field<number | undefined> & { label: string; step: number; empty?: string };

/** `empty` says what no value means. The arrows move the time by `step` seconds. */
export function TimeInput({ value, onChange, label, step, empty = "now" }: TimeProps) {
  const zone = useZone();
  const apply = (text: string) => {
    const time = parseTime(text, zone);
    return time !== undefined || ["", empty].includes(text) ? onChange(time) : "Write it like 2026-01-31 14:30";
  };
  const move = (by: number) => onChange(Math.round((value ?? now()) + by));
  return (
    <div className="joined">
      <IconButton icon="left" label="Earlier" onClick={() => move(-step)} />
      <ApplyInput
        aria-label={label}
        title={`${label} (${zone})`}
        placeholder={`${label}: ${empty}`}
        w={164}
        value={value === undefined ? "" : formatTime(value, zone, true)}
        apply={apply}
      />
      <IconButton icon="right" label="Later" onClick={() => move(step)} />
      {value !== undefined && <Button onClick={() => onChange(undefined)}>{empty === "now" ? "Now" : "Clear"}</Button>}
    </div>
  );
}

export function Toggle({ value, onChange, children }: Field<boolean> & { children: ReactNode }) {
  return (
    <Button variant={value ? "filled" : "default"} aria-pressed={value} onClick={() => onChange(!value)}>
      {children}
    </Button>
  );
}

export function CopyButton({ text, children }: { text: () => string; children: ReactNode }) {
  const [copied, setCopied] = useState(false);
  const run = async () => {
    await copy(text());
    setCopied(true);
    setTimeout(() => setCopied(false), 1500);
  };
  return (
    <Button aria-live="polite" onClick={run}>
      {copied ? "Copied" : children}
    </Button>
  );
}
