// Loads data for a component, and cancels the request when nobody waits for it any more.

import { useEffect, useRef, useState } from "react";
import { ApiError, get, type Params } from "./client";

/** `round` counts the calls of `reload`. `isLate`: `value` is that of an earlier request, and the new one takes long. */
export type Load<T> = {
  round: number;
  value?: T;
  error?: ApiError;
  loading: boolean;
  isLate?: boolean;
  reload: () => void;
  cancel: () => void;
};

export const REFRESH_MS = 10_000;
const RETRY_MS = 1000;
const LATE_MS = 1000;

/**
 * Runs `load` whenever `key` changes, unless it is null. The last value stays until the next one arrives, and also if
 * a refresh fails. Refreshes pause while the tab is hidden.
 */
export function useLoad<T>(key: unknown, load: (init: RequestInit) => Promise<T>, refreshMs = 0): Load<T> {
  const [state, setState] = useState<Pick<Load<T>, "value" | "error" | "loading" | "isLate">>({
    loading: key !== null,
  });
  const [round, setRound] = useState(0);
  const stop = useRef(() => {});
  useEffect(() => {
    if (key === null) return setState({ loading: false });
    const controller = new AbortController();
    let timer: number, value: T | undefined;
    const schedule = (ms: number) => {
      if (ms) timer = window.setTimeout(() => (document.hidden ? schedule(RETRY_MS) : run()), ms);
    };
    const run = async () => {
      let error;
      try {
        value = await load({ signal: controller.signal });
      } catch (thrown) {
        error = thrown as ApiError;
      }
      if (controller.signal.aborted) return;
      setState({ value, error, loading: false });
      schedule(error?.type === "starting" ? RETRY_MS : refreshMs);
    };
    setState((old) => ({ value: old.value, loading: true }));
    const late = setTimeout(() => setState((old) => (old.loading ? { ...old, isLate: true } : old)), LATE_MS);
    run();
    stop.current = () => {
      clearTimeout(late);
      controller.abort();
      clearTimeout(timer);
    };
    return stop.current;
  }, [JSON.stringify(key), round, refreshMs]);
  const cancel = () => {
    stop.current();
    setState({ loading: false, error: new ApiError("You stopped this query.", "canceled") });
  };
  return { ...state, round, cancel, reload: () => setRound((n) => n + 1) };
}

export function useApi<T>(path: string | null, params: Params = {}, refreshMs = 0) {
  return useLoad(path && [path, params], (init) => get<T>(path!, params, init), refreshMs);
}

/** Whether the node runs with --web.enable-admin-api; undefined until that is known. */
export function useAdmin(): boolean | undefined {
  return useApi<{ api?: { admin: boolean } }>("features").value?.data.api?.admin;
}
