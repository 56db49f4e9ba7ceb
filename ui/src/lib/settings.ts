// Preferences and the query history, which the browser stores. Without storage they last as long as the page.

import { useColorScheme } from "@mantine/hooks";
import { useSyncExternalStore } from "react";

const KEY = "koios.settings";
const HISTORY_MAX = 100;
const DEFAULTS = {
  theme: "auto",
  /** An IANA name; empty for the zone of the browser. */
  zone: "",
  completion: true,
  highlighting: true,
  linter: true,
  estimate: true,
  shortcuts: true,
  keepHistory: true,
  history: [] as string[],
};
export type Settings = typeof DEFAULTS;

function read(): Settings {
  try {
    const stored = { ...DEFAULTS, ...JSON.parse(localStorage.getItem(KEY) ?? "{}") };
    // Throws if this browser does not know the zone.
    if (stored.zone) new Intl.DateTimeFormat("en", { timeZone: stored.zone });
    return stored;
  } catch {
    return DEFAULTS;
  }
}

let current = read();
const listeners = new Set<() => void>();

function publish(settings: Settings) {
  current = settings;
  listeners.forEach((listener) => listener());
}
addEventListener("storage", () => publish(read()));

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

export const useSettings = () => useSyncExternalStore(subscribe, () => current);

export function changeSettings(changes: Partial<Settings>) {
  publish({ ...current, ...changes });
  try {
    localStorage.setItem(KEY, JSON.stringify(current));
  } catch {
    // Storage is forbidden or full.
  }
}

export function addToHistory(expr: string) {
  if (current.keepHistory && expr.trim()) {
    changeSettings({ history: [...new Set([expr, ...current.history])].slice(0, HISTORY_MAX) });
  }
}

export const BROWSER_ZONE = new Intl.DateTimeFormat().resolvedOptions().timeZone ?? "UTC";
export const useZone = () => useSettings().zone || BROWSER_ZONE;

export function useScheme(): "light" | "dark" {
  const system = useColorScheme(undefined, { getInitialValueInEffect: false });
  const { theme } = useSettings();
  return theme === "light" || theme === "dark" ? theme : system;
}
