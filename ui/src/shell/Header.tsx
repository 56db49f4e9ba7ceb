// The bar at the top: health of the cluster, notifications, settings.
// It polls, because a browser has only six connections to a node and a stream would take one for every tab.

import { Button } from "@mantine/core";
import { useMemo, useState } from "react";
import { get } from "../api/client";
import { REFRESH_MS, useApi, useLoad } from "../api/useLoad";
import { Empty, Notice } from "../components/feedback";
import { Icon, IconButton } from "../components/Icon";
import { Dialog } from "../components/layout";
import { Badge, Time } from "../components/values";
import { useZone } from "../lib/settings";
import { formatDuration, localizeTimes, now } from "../lib/time";
import { SettingsDialog } from "./SettingsDialog";

/** The value of --web.page-title. */
export const TITLE = document.title;
const TONES = { green: "good", amber: "warn", red: "bad" } as const;
const CLOCK_DIFFERENCE_MAX = 30;
/** The node answers this route from its memory. */
const HEALTH_TIMEOUT_MS = 5000;
const FAILURES: Record<string, string> = { network: "no answer", login: "no answer: log in again" };

export type Cluster = {
  cluster: string;
  observer: string;
  generatedAt: string;
  health: { state: keyof typeof TONES; level: string; sentence: string; issues: { cause: string; advice: string }[] };
};
type Notification = { text: string; date?: string };

function ReplayProgress() {
  const {
    min = 0,
    max = 0,
    current = 0,
  } = useApi<Record<string, number>>("status/walreplay", {}, 1000).value?.data ?? {};
  return (
    <Notice tone="neutral">
      The node is starting. It replays its write-ahead log and joins the cluster.
      <progress aria-label="Replay" max={max - min} value={current - min || undefined} />
    </Notice>
  );
}

export function Header({ isMenuOpen, onMenu }: { isMenuOpen: boolean; onMenu: () => void }) {
  const [dialog, setDialog] = useState("");
  const zone = useZone();
  const status = useLoad(
    [],
    (init) => get<Cluster>("cluster", {}, { ...init, timeoutMs: HEALTH_TIMEOUT_MS }),
    REFRESH_MS,
  );
  // A tenant may not ask for the health, and gets no badge.
  const failure = status.error && (FAILURES[status.error.type] ?? (status.value && "no answer"));
  const cluster = status.error ? undefined : status.value?.data;
  const ofNode = useApi<Notification[]>("notifications", {}, REFRESH_MS).value?.data ?? [];
  const notifications = ofNode.concat(
    cluster?.health.issues.map(({ cause, advice }) => ({ text: `${cause}: ${advice}` })) ?? [],
  );
  const clockDifference = useMemo(
    () => (cluster ? Math.abs(now() - Date.parse(cluster.generatedAt) / 1000) : 0),
    [cluster],
  );
  return (
    <>
      <header className="top">
        <IconButton className="menu-button" icon="menu" label="Menu" aria-expanded={isMenuOpen} onClick={onMenu} />
        <a className="brand" href="query">
          <img src="assets/icon.svg" alt="" />
          <span>{TITLE}</span>
        </a>
        <span className="grow health" aria-live="polite">
          {failure ? (
            <span title={status.error?.message}>
              <Badge tone="bad">{failure}</Badge>
            </span>
          ) : (
            cluster && (
              <a href="cluster" title={cluster.health.sentence}>
                <Badge tone={TONES[cluster.health.state]}>{cluster.health.level}</Badge>
                <span className="dim roomy">
                  cluster {cluster.cluster} · node {cluster.observer}
                </span>
              </a>
            )
          )}
        </span>
        <Button px={8} aria-label={`Notifications: ${notifications.length}`} onClick={() => setDialog("notifications")}>
          <Icon name="bell" />
          {notifications.length > 0 && <b className="count warn">{notifications.length}</b>}
        </Button>
        <Button px={8} aria-label={`Settings, time zone ${zone}`} onClick={() => setDialog("settings")}>
          <Icon name="sliders" />
          <span className="roomy">{zone}</span>
        </Button>
      </header>
      {notifications.some(({ text }) => text.includes("replaying the write-ahead log")) && <ReplayProgress />}
      {clockDifference > CLOCK_DIFFERENCE_MAX && (
        <Notice tone="warn">
          The clocks of this browser and of the node differ by {formatDuration(Math.round(clockDifference), 2)}, so
          queries may miss recent samples. Correct the clock that is wrong.
        </Notice>
      )}
      {dialog === "settings" && <SettingsDialog onClose={() => setDialog("")} />}
      {dialog === "notifications" && (
        <Dialog title="Notifications" size={560} onClose={() => setDialog("")}>
          {notifications.map(({ text, date }) => (
            <Notice key={text} tone="warn">
              {localizeTimes(text, zone)}
              {date && <Time at={date} />}
            </Notice>
          ))}
          {!notifications.length && (
            <Empty title="No notifications">Failed reloads and problems of the cluster appear here.</Empty>
          )}
          <a href="cluster">Details and events on the cluster page</a>
        </Dialog>
      )}
    </>
  );
}
