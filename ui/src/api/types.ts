// Responses of /api/v1 that several pages read. Times are Unix seconds or RFC 3339.

export type Labels = Record<string, string>;

/** Boundary rule, lower bound, upper bound, count. */
export type Bucket = [number, string, string, string];
export type Histogram = { count: string; sum: string; buckets?: Bucket[] };

/** An element of a vector (`value`, `histogram`) or of a matrix (`values`, `histograms`). */
export type Series = {
  metric: Labels;
  value?: [number, string];
  histogram?: [number, Histogram];
  values?: [number, string][];
  histograms?: [number, Histogram][];
};

export type Source = {
  kind: string;
  node: string;
  blocks: string[];
  requests: number;
  series: number;
  bytes: number;
  seconds: number;
  error: string | null;
};
export type MissingRange = { from: number; until: number; nodes: string[]; reason: string };
export type QueryStats = {
  timings: { execTotalTime: number; execQueueTime: number; queryPreparationTime: number; innerEvalTime: number };
  samples: { samplesRead: number; peakSamples: number };
  sources?: Source[];
  cache?: { steps: number; cachedSteps: number; bypassed: string | null };
  missing?: MissingRange[];
  fallbacks?: string[];
};

export type Exemplar = { labels: Labels; value: string; timestamp: number };
export type Metadata = Record<string, { type: string; help: string; unit: string }[] | undefined>;

export type DiscoveredTarget = { scrapePool: string; discoveredLabels: Labels; labels?: Labels };
export type Target = Required<DiscoveredTarget> & {
  scrapeUrl: string;
  globalUrl: string;
  health: string;
  lastError: string;
  lastScrape: string;
  lastScrapeDuration: number;
  scrapeInterval: string;
  scrapeTimeout: string;
  scrapers?: { node: string; slot: number; health: string; lastError: string }[];
};
export type Targets = {
  activeTargets: Target[];
  droppedTargets: DiscoveredTarget[];
  droppedTargetCounts: Record<string, number>;
};

export type Alert = {
  labels: Labels;
  annotations: Labels;
  state: string;
  activeAt: string;
  keepFiringSince?: string;
  value: string;
};
export type Rule = {
  type: "alerting" | "recording";
  name: string;
  query: string;
  health: string;
  lastError?: string;
  lastWarning?: string;
  lastEvaluation: string;
  evaluationTime: number;
  labels?: Labels;
  annotations?: Labels;
  state?: string;
  duration?: number;
  keepFiringFor?: number;
  alerts?: Alert[] | null;
};
export type RuleGroup = {
  name: string;
  file: string;
  interval: number;
  evaluationTime: number;
  lastEvaluation: string;
  rules: Rule[];
};
export type Rules = { groups: RuleGroup[] };
export type Alertmanagers = Record<"activeAlertmanagers" | "droppedAlertmanagers", { url: string }[]> & {
  /** By node and URL; an empty text after a success. */
  lastErrors?: Record<string, Record<string, string>>;
};
