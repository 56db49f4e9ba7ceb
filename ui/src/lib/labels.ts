// Label sets as PromQL text, and the filter that all lists have.

import { href } from "../api/client";
import type { Labels } from "../api/types";

/** The escapes of JSON are valid in PromQL. */
export const quote = (text: string) => JSON.stringify(text);
export const labelName = (name: string) => (/^[a-zA-Z_]\w*$/.test(name) ? name : quote(name));
export const labelValue = (labels: Labels, name: string) => (Object.hasOwn(labels, name) ? labels[name] : "");
export const escapeRegex = (text: string) => text.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&");

const RESERVED = /^(inf|nan|bool|on|ignoring|group_left|group_right|atan2)$/i;

/** The selector of a series, with further matchers if given. */
export function selector({ __name__: name = "", ...rest }: Labels, more: string[] = []): string {
  const matchers = [...Object.entries(rest).map(([label, value]) => `${labelName(label)}=${quote(value)}`), ...more];
  const isPlain = /^[a-zA-Z_:][\w:]*$/.test(name) && !RESERVED.test(name);
  if (isPlain) return matchers.length ? `${name}{${matchers.join(", ")}}` : name;
  return `{${(name ? [quote(name), ...matchers] : matchers).join(", ")}}`;
}

export const queryLink = (expr: string, tab = "graph") => href("query", { "g0.expr": expr, "g0.tab": tab });

type Filter = (labels: Labels, text?: string) => boolean;

function matcher(name: string, operator: string, written: string): Filter {
  try {
    const value: string = written.startsWith('"') ? JSON.parse(written) : written;
    const pattern = new RegExp(`^(?:${operator.endsWith("~") ? value : escapeRegex(value)})$`, "s");
    return (labels) => pattern.test(labelValue(labels, name)) !== operator.startsWith("!");
  } catch {
    // The user has not finished typing it.
    return () => true;
  }
}

/** All words must occur in the labels or the text, in any case, and all matchers such as job=~"a.*" must match. */
export function parseFilter(input: string): Filter {
  const matchers: Filter[] = [];
  const rest = input.replace(/([\w.]+)(=~|!~|!=|=)("(?:[^"\\]|\\.)*"|[^\s,}]*)/g, (_, name, operator, value) => {
    if (value) matchers.push(matcher(name, operator, value));
    return " ";
  });
  const words = rest
    .toLowerCase()
    .split(/[\s{},]+/)
    .filter(Boolean);
  return (labels, text = "") => {
    const all = words.length ? `${text} ${Object.entries(labels).join(" ")}`.toLowerCase() : "";
    return words.every((word) => all.includes(word)) && matchers.every((matches) => matches(labels));
  };
}

export function groupBy<T>(items: T[], keyOf: (item: T) => string): Map<string, T[]> {
  const groups = new Map<string, T[]>();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key)!.push(item);
  }
  return groups;
}
