// Silences an alert: through the node if its admin API is on, and in any case by a link to Alertmanager's own form.

import { Button, Checkbox, TextInput } from "@mantine/core";
import { useState, type SubmitEvent } from "react";
import { encode, request, type Answer } from "../../api/client";
import type { Labels } from "../../api/types";
import { useAdmin, useApi } from "../../api/useLoad";
import { Loaded, Notes, Notice } from "../../components/feedback";
import { Dialog } from "../../components/layout";
import { ExternalLink, LabelList } from "../../components/values";
import { selector } from "../../lib/labels";
import { NO_ALERTMANAGERS } from "./AlertmanagersPage";

/** An Alertmanager, and the labels that the alert has there after relabelling. */
type Recipient = { url: string; labels: Labels };
type Created = Answer<{ url: string; silenceID: string }[]>;

const pageOf = (url: string) => url.replace(/api\/v2\/alerts(\?.*)?$/, "");

function SilenceForm({ labels, ignored, disabled }: { labels: Labels; ignored: string[]; disabled: boolean }) {
  const [outcome, setOutcome] = useState<Created | Error | "sending">();
  const submit = (event: SubmitEvent<HTMLFormElement>) => {
    event.preventDefault();
    const fields = Object.fromEntries(new FormData(event.currentTarget)) as Record<string, string>;
    setOutcome("sending");
    const body = encode({ ...fields, labels: JSON.stringify(labels), "ignore[]": ignored });
    request<Created["data"]>("admin/silences", { method: "POST", body }).then(setOutcome, setOutcome);
  };
  if (typeof outcome === "object" && "data" in outcome) {
    return (
      <>
        <Notice tone="good" title="The alert is silenced">
          It stays on this page, but Alertmanager sends no notifications for it.
          {outcome.data.map(({ url, silenceID }) => (
            <ExternalLink key={url} to={`${pageOf(url)}#/silences/${encodeURIComponent(silenceID)}`}>
              Change or end the silence at {pageOf(url)}
            </ExternalLink>
          ))}
        </Notice>
        <Notes {...outcome} />
      </>
    );
  }
  return (
    <form className="stack" onSubmit={submit}>
      <TextInput name="duration" label="Duration" defaultValue="2h" required withAsterisk={false} />
      <TextInput name="createdBy" label="Your name" autoComplete="name" required withAsterisk={false} />
      <TextInput name="comment" label="Reason" required withAsterisk={false} />
      {outcome instanceof Error && <Notice tone="bad">{outcome.message}</Notice>}
      <Button type="submit" variant="filled" disabled={disabled || outcome === "sending"}>
        Create silence
      </Button>
    </form>
  );
}

export function SilenceDialog({ labels, onClose }: { labels: Labels; onClose: () => void }) {
  const recipients = useApi<Recipient[]>("alertmanagers/recipients", { labels: JSON.stringify(labels) });
  const isAdmin = useAdmin();
  const [ignored, setIgnored] = useState<string[]>([]);
  const toggle = (name: string) =>
    setIgnored(ignored.includes(name) ? ignored.filter((one) => one !== name) : [...ignored, name]);
  const formLink = ({ url, labels }: Recipient) => {
    const matchers = Object.fromEntries(Object.entries(labels).filter(([name]) => !ignored.includes(name)));
    return `${pageOf(url)}#/silences/new?filter=${encodeURIComponent(selector(matchers))}`;
  };
  const content = (all: Recipient[]) => {
    const pairs = [...new Map(all.flatMap((one) => Object.entries(one.labels)))];
    return (
      <>
        <p>The silence applies to all alerts that have the checked labels.</p>
        {pairs.map(([name, value]) => (
          <Checkbox
            key={name}
            label={<LabelList of={{ [name]: value }} />}
            checked={!ignored.includes(name)}
            onChange={() => toggle(name)}
          />
        ))}
        {isAdmin && <SilenceForm labels={labels} ignored={ignored} disabled={ignored.length === pairs.length} />}
        {all.map((one, i) => (
          <ExternalLink key={i} to={formLink(one)}>
            Open the form of {pageOf(one.url)}
          </ExternalLink>
        ))}
        {isAdmin === false && (
          <p className="dim">
            With <code>--web.enable-admin-api</code>, silences can be created on this page.
          </p>
        )}
      </>
    );
  };
  return (
    <Dialog title={`Silence ${labels.alertname}`} size={520} onClose={onClose}>
      <Loaded from={recipients}>{(all) => (all.length ? content(all) : NO_ALERTMANAGERS)}</Loaded>
    </Dialog>
  );
}
