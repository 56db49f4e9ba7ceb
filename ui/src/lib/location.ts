// The address of the page as state. What a user selects is kept there, so that links and the back button work.

import { useMemo, useSyncExternalStore } from "react";

function subscribe(changed: () => void) {
  addEventListener("popstate", changed);
  return () => removeEventListener("popstate", changed);
}

export function navigate(url: string, replace = false) {
  const isSame = new URL(url, location.href).href === location.href;
  history[replace || isSame ? "replaceState" : "pushState"](null, "", url);
  dispatchEvent(new PopStateEvent("popstate"));
}

/** The last segment of the path. What comes before it is the prefix. */
export const currentPage = () => location.pathname.split("/").pop()!;
export const usePage = () => useSyncExternalStore(subscribe, currentPage);

export function useSearch(): URLSearchParams {
  const search = useSyncExternalStore(subscribe, () => location.search);
  return useMemo(() => new URLSearchParams(search), [search]);
}

/** An empty value removes the parameter. */
export function setParams(changes: Record<string, string | number>, replace = true) {
  const url = new URL(location.href);
  for (const [name, value] of Object.entries(changes)) {
    if (value === "") url.searchParams.delete(name);
    else url.searchParams.set(name, `${value}`);
  }
  navigate(url.href, replace);
}

export function useParam(name: string, fallback = ""): [string, (value: string) => void] {
  return [useSearch().get(name) ?? fallback, (value) => setParams({ [name]: value })];
}
