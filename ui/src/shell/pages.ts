// All pages, in the order of the navigation. The node has the same paths in src/server/http/src/pages/app.rs.

import type { ComponentType } from "react";
import type { IconName } from "../components/Icon";
import { navigate } from "../lib/location";
import { AlertmanagersPage } from "../pages/alerting/AlertmanagersPage";
import { AlertsPage } from "../pages/alerting/AlertsPage";
import { BacktestPage } from "../pages/alerting/BacktestPage";
import { RulesPage } from "../pages/alerting/RulesPage";
import { AuditPage } from "../pages/cluster/AuditPage";
import { ClusterPage } from "../pages/cluster/ClusterPage";
import { QueriesPage } from "../pages/cluster/QueriesPage";
import { ConfigPage, FlagsPage, RuntimePage } from "../pages/cluster/nodePages";
import { CardinalityPage } from "../pages/explore/CardinalityPage";
import { SeriesPage } from "../pages/explore/SeriesPage";
import { UnusedMetricsPage } from "../pages/explore/UnusedMetricsPage";
import { DiscoveryPage } from "../pages/scraping/DiscoveryPage";
import { TargetsPage } from "../pages/scraping/TargetsPage";
import { BlocksPage } from "../pages/storage/BlocksPage";
import { StoresPage } from "../pages/storage/StoresPage";
import { TsdbPage } from "../pages/storage/TsdbPage";
import { QueryPage } from "../query/QueryPage";

/** `api` is the route behind the page; `key` opens the page when it is pressed after "g". */
type Page = { path: string; title: string; icon: IconName; View: ComponentType; api?: string; key?: string };

export const SECTIONS: Record<string, Page[]> = {
  Overview: [
    { path: "cluster", title: "Cluster", icon: "nodes", View: ClusterPage, api: "cluster/overview", key: "c" },
  ],
  Explore: [
    { path: "query", title: "Query", icon: "graph", View: QueryPage, key: "q" },
    { path: "cardinality", title: "Cardinality", icon: "bars", View: CardinalityPage },
    { path: "series", title: "Series", icon: "pulse", View: SeriesPage },
    {
      path: "unused-metrics",
      title: "Unused metrics",
      icon: "trash",
      View: UnusedMetricsPage,
      api: "cluster/unused-metrics",
    },
  ],
  Alerting: [
    { path: "alerts", title: "Alerts", icon: "bell", View: AlertsPage, api: "alerts", key: "a" },
    { path: "rules", title: "Rules", icon: "list", View: RulesPage, api: "rules", key: "r" },
    { path: "backtest", title: "Backtest", icon: "rewind", View: BacktestPage },
    {
      path: "alertmanager-discovery",
      title: "Alertmanagers",
      icon: "send",
      View: AlertmanagersPage,
      api: "alertmanagers",
    },
  ],
  Scraping: [
    { path: "targets", title: "Targets", icon: "target", View: TargetsPage, api: "targets", key: "t" },
    { path: "service-discovery", title: "Service discovery", icon: "search", View: DiscoveryPage, api: "targets" },
  ],
  Storage: [
    { path: "tsdb-status", title: "TSDB status", icon: "database", View: TsdbPage, api: "status/tsdb" },
    { path: "blocks", title: "Blocks", icon: "blocks", View: BlocksPage, api: "blocks", key: "b" },
    { path: "stores", title: "Stores", icon: "server", View: StoresPage, api: "stores" },
  ],
  System: [
    { path: "queries", title: "Running queries", icon: "clock", View: QueriesPage, api: "cluster/queries" },
    { path: "audit", title: "Audit trail", icon: "shield", View: AuditPage, api: "cluster/audit" },
    { path: "status", title: "Runtime", icon: "info", View: RuntimePage, api: "status/runtimeinfo" },
    { path: "config", title: "Configuration", icon: "file", View: ConfigPage, api: "status/config" },
    { path: "flags", title: "Flags", icon: "flag", View: FlagsPage, api: "status/flags" },
  ],
};

export const PAGES = Object.values(SECTIONS).flat();

/** Opens a page by its relative URL. */
export function openPage(url: string) {
  navigate(url);
  document.querySelector("main")!.focus();
  scrollTo(0, 0);
}
