// Requests to the node. All URLs are relative to the page, so they work under any path prefix.

import type { QueryStats, Series } from "./types";

export type Params = Record<string, string | number | string[] | undefined>;
export type Answer<T> = { data: T; warnings?: string[]; infos?: string[] };

export class ApiError extends Error {
  /** `type` is the `errorType` of the API, or "starting", "network" or "login". */
  constructor(
    message: string,
    readonly type: string,
  ) {
    super(message);
  }
}

/** Empty parameters are left out. */
export function encode(params: Params): URLSearchParams {
  const pairs = Object.entries(params).flatMap(([name, value]) => [value ?? ""].flat().map((one) => [name, `${one}`]));
  return new URLSearchParams(pairs.filter(([, value]) => value !== ""));
}

export function href(path: string, params: Params): string {
  const search = encode(params).toString();
  return search ? `${path}?${search}` : path;
}

/** An absolute URL without the user and password of the page's address, which `fetch` refuses. */
export const apiUrl = (path: string) => new URL(`api/v1/${path}`, location.origin + location.pathname).href;

/** Routes that read series or wait for all nodes. The node has its own timeout for them, which is 2 minutes by default. */
const SLOW = /^(query|series|label|backtest|admin\/|cluster\/(costs|unused-metrics|retention-preview))/;
const SLOW_TIMEOUT_MS = 600_000;
const TIMEOUT_MS = 30_000;

export type Init = RequestInit & { timeoutMs?: number };

export async function request<T>(path: string, init: Init = {}): Promise<Answer<T>> {
  const timeoutMs = init.timeoutMs ?? (SLOW.test(path) ? SLOW_TIMEOUT_MS : TIMEOUT_MS);
  const timeout = AbortSignal.timeout(timeoutMs);
  let response, text, body;
  try {
    response = await fetch(apiUrl(path), { ...init, signal: AbortSignal.any([timeout, init.signal ?? timeout]) });
    text = await response.text();
  } catch {
    const within = timeout.aborted ? ` within ${timeoutMs / 1000} s` : "";
    throw new ApiError(
      `No answer from ${location.host}${within}. Check that the node runs, or open another node.`,
      "network",
    );
  }
  if (response.status === 401) throw new ApiError("Your login has ended. Reload the page to log in again.", "login");
  if (response.status === 204) return { data: undefined as T };
  if (response.headers.has("X-Prometheus-Stopping")) {
    throw new ApiError("The node is not ready. This page continues when it is.", "starting");
  }
  try {
    body = JSON.parse(text);
  } catch {
    if (response.status === 403) throw new ApiError(`Access is denied: ${text.slice(0, 300)}`, "denied");
    const message = `/api/v1/${path.split("?")[0]} answered with status ${response.status} and without JSON`;
    throw new ApiError(`${message}. If there is a proxy before the node, check it or log in again.`, "network");
  }
  if (body.status !== "success") throw new ApiError(`${body.error ?? `Status ${response.status}`}`, body.errorType);
  return body;
}

/** Proxies commonly refuse URLs over 8 kB, and read-only ones refuse POST. So only long requests use it. */
const URL_LENGTH_MAX = 4000;

export function get<T>(path: string, params: Params = {}, init: Init = {}): Promise<Answer<T>> {
  const url = href(path, params);
  return url.length <= URL_LENGTH_MAX
    ? request(url, init)
    : request(path, { ...init, method: "POST", body: encode(params) });
}

export type QueryAnswer = { type: string; series: Series[]; stats?: QueryStats; warnings: string[]; infos: string[] };

export const queryPath = (params: Params) => (params.step ? "query_range" : "query");

/** An instant query, or a range query if there is a `step`. A scalar or string becomes one series without labels. */
export async function query(params: Params, init: RequestInit): Promise<QueryAnswer> {
  type Data = { resultType: string; result: unknown; stats?: QueryStats };
  const { data, warnings = [], infos = [] } = await get<Data>(queryPath(params), params, init);
  const series = ["vector", "matrix"].includes(data.resultType) ? data.result : [{ metric: {}, value: data.result }];
  return { type: data.resultType, series: series as Series[], stats: data.stats, warnings, infos };
}
