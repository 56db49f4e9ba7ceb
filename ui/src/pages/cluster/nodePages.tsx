// /status, /config and /flags: how the node that serves the page was built and started.

import { useApi } from "../../api/useLoad";
import { DataTable } from "../../components/DataTable";
import { Loaded } from "../../components/feedback";
import { CopyButton, FilterInput, Toggle } from "../../components/inputs";
import { Card, Properties } from "../../components/layout";
import { Badge, Time } from "../../components/values";
import { useParam } from "../../lib/location";
import { ConfigVersions, REFRESH_MS } from "./ConfigVersions";

type Fields = Record<string, string>;

export function RuntimePage() {
  return (
    <div className="columns">
      <Card title="Process">
        <Loaded from={useApi<Fields>("status/runtimeinfo", {}, REFRESH_MS)}>
          {(info) => (
            <Properties
              of={{
                Host: info.hostname,
                Started: <Time at={info.startTime} />,
                "Time of the node": <Time at={info.serverTime} />,
                "Working directory": info.CWD,
                "CPU cores": info.GOMAXPROCS,
                "Raw samples are kept for": info.storageRetention || "unlimited time",
                "Configuration loaded": <Time at={info.lastConfigTime} />,
                "Last reload": info.reloadConfigSuccess ? (
                  <Badge tone="good">succeeded</Badge>
                ) : (
                  <>
                    <Badge tone="bad">failed</Badge> <a href="cluster">The events say why</a>
                  </>
                ),
                "Corrupted log segments": info.corruptionCount,
              }}
            />
          )}
        </Loaded>
      </Card>
      <Card title="Build">
        <Loaded from={useApi<Fields>("status/buildinfo")}>
          {(build) => (
            <Properties
              of={{
                Version: `${build.application} ${build.applicationVersion}`,
                Revision: build.revision,
                API: (
                  <>
                    Prometheus {build.version}, described in <a href="api/v1/openapi.yaml">openapi.yaml</a>
                  </>
                ),
                "Own metrics": <a href="metrics">/metrics</a>,
                "Libraries of these pages": <a href="assets/licenses.txt">Licenses</a>,
              }}
            />
          )}
        </Loaded>
      </Card>
    </div>
  );
}

/** Longer configurations are shown without colors, which would take an element for each line. */
const HIGHLIGHTED_LENGTH_MAX = 200_000;

export function ConfigPage() {
  const highlight = (yaml: string) =>
    yaml.split(/^([ -]*\w+:)(?= |$)/m).map((part, i) =>
      i % 2 ? (
        <span key={i} className="tok-labelName">
          {part}
        </span>
      ) : (
        part
      ),
    );
  return (
    <>
      <ConfigVersions />
      <Loaded from={useApi<{ yaml: string }>("status/config", {}, REFRESH_MS)}>
        {({ yaml }) => (
          <Card title="Active on this node, without secrets" aside={<CopyButton text={() => yaml}>Copy</CopyButton>}>
            <pre>{yaml.length > HIGHLIGHTED_LENGTH_MAX ? yaml : highlight(yaml)}</pre>
          </Card>
        )}
      </Loaded>
    </>
  );
}

export function FlagsPage() {
  const [filter, setFilter] = useParam("search");
  const [view, setView] = useParam("view");
  const matches = ([name, value]: string[]) => `--${name}=${value}`.toLowerCase().includes(filter.trim().toLowerCase());
  return (
    <>
      <div className="row">
        <FilterInput hint="Filter by name or value" value={filter} onChange={setFilter} />
        <Toggle value={view === "changed"} onChange={(on) => setView(on ? "changed" : "")}>
          Only changed
        </Toggle>
      </div>
      <Loaded from={useApi<Fields>("status/flags", { view })}>
        {(flags) => (
          <Card>
            <DataTable
              label="Flags"
              size={200}
              rows={Object.entries(flags).filter(matches).sort()}
              columns={[
                {
                  title: "Flag",
                  width: "50%",
                  sort: ([name]) => name,
                  cell: ([name]) => <code className="flag">--{name}</code>,
                },
                {
                  title: "Value",
                  sort: ([, value]) => value,
                  cell: ([, value]) => (value ? <code>{value}</code> : <span className="dim">not set</span>),
                },
              ]}
            />
          </Card>
        )}
      </Loaded>
    </>
  );
}
