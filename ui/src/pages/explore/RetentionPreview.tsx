// What a retention by series would save, and who reads further back.

import { Button, Input } from "@mantine/core";
import { useState } from "react";
import { useApi } from "../../api/useLoad";
import { DataTable, numberColumn } from "../../components/DataTable";
import { Loaded } from "../../components/feedback";
import { Card, Figures } from "../../components/layout";
import { useParam } from "../../lib/location";
import { formatDuration } from "../../lib/time";
import { formatBytes, formatCount } from "../../lib/units";

type Reader = {
  kind: string;
  name: string;
  selector: string;
  series: number;
  readSeconds: number;
  keptSeconds: number;
  downsampled: boolean;
};
type Preview = { storedBytes: number; savedBytes: number; readers: Reader[] };

const EXAMPLE = `- {selector: '{__name__=~"slo:.+"}', retention: 5y}\n- {selector: '{}', retention: 15d}`;

function Result({ storedBytes, savedBytes, readers }: Preview) {
  const kept = (one: Reader) => formatDuration(one.keptSeconds, 2) + (one.downsampled ? ", then downsampled" : "");
  return (
    <>
      <Figures
        of={{
          "Saves about": formatBytes(savedBytes),
          "Stored in blocks": formatBytes(storedBytes),
          "Readers that would lose data": formatCount(readers.length),
        }}
      />
      {readers.length > 0 && (
        <DataTable<Reader>
          label="Readers"
          rows={readers}
          size={15}
          columns={[
            { title: "Reader", cell: ({ kind, name }) => `${kind} ${name}` },
            { title: "Selector", width: "40%", cell: ({ selector }) => <code>{selector}</code> },
            { title: "Reads back", cell: ({ readSeconds }) => formatDuration(readSeconds, 2) },
            { title: "Kept for", cell: kept },
            numberColumn("Series", (one) => one.series),
          ]}
        />
      )}
    </>
  );
}

export function RetentionPreview() {
  const [planned, setPlanned] = useParam("retention", "");
  const [text, setText] = useState(planned || EXAMPLE);
  const preview = useApi<Preview>(planned ? "cluster/retention-preview" : null, { retention_by_series: planned });
  return (
    <Card title="Plan a retention">
      <p className="dim">
        Try entries of <code>retention_by_series</code> in place of the configured ones. The preview changes nothing.
      </p>
      <Input
        component="textarea"
        multiline
        rows={4}
        aria-label="Planned retention"
        spellCheck={false}
        value={text}
        onChange={(event) => setText(event.target.value)}
      />
      <div>
        <Button variant="filled" onClick={() => setPlanned(text)}>
          Preview
        </Button>
      </div>
      {planned && <Loaded from={preview}>{(data) => <Result {...data} />}</Loaded>}
    </Card>
  );
}
