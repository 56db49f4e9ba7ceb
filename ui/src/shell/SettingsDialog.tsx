// The preferences of this browser.

import { Checkbox } from "@mantine/core";
import { Choice } from "../components/inputs";
import { Dialog } from "../components/layout";
import { BROWSER_ZONE, changeSettings, useSettings } from "../lib/settings";

const SWITCHES = [
  ["completion", "Complete names while typing"],
  ["highlighting", "Highlight the syntax"],
  ["linter", "Mark mistakes while typing"],
  ["estimate", "Estimate the cost while typing"],
  ["keepHistory", "Keep a query history in this browser"],
  ["shortcuts", "Single-key shortcuts"],
] as const;

export function SettingsDialog({ onClose }: { onClose: () => void }) {
  const settings = useSettings();
  return (
    <Dialog title="Settings" size={420} onClose={onClose}>
      <Choice
        showLabel
        label="Time zone"
        value={settings.zone}
        onChange={(zone) => changeSettings({ zone })}
        options={[["", `Browser (${BROWSER_ZONE})`], "UTC", ...Intl.supportedValuesOf("timeZone")]}
      />
      <Choice
        showLabel
        label="Theme"
        value={settings.theme}
        onChange={(theme) => changeSettings({ theme })}
        options={[
          ["auto", "System"],
          ["light", "Light"],
          ["dark", "Dark"],
        ]}
      />
      {SWITCHES.map(([name, label]) => (
        <Checkbox
          key={name}
          label={label}
          checked={settings[name]}
          onChange={(event) => changeSettings({ [name]: event.target.checked })}
        />
      ))}
    </Dialog>
  );
}
