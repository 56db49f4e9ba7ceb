// Line icons on a grid of 24 by 24, and the button that shows only an icon.

import { ActionIcon, type ElementProps } from "@mantine/core";
import type { Ref } from "react";

const RING = "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0";
const PATHS = {
  graph: "M4 4v16h16M8 15l4-5 3 3 5-7",
  bell: "M5 17h14l-2-3V9A5 5 0 0 0 7 9v5zM10 20.5h4",
  list: "M9 6h11M9 12h11M9 18h11M4 6h1M4 12h1M4 18h1",
  send: "M20 4 4 10l7 3 3 7zM11 13l9-9",
  target: `${RING}M8 12a4 4 0 1 0 8 0 4 4 0 1 0-8 0`,
  search: "M4 10a6 6 0 1 0 12 0 6 6 0 1 0-12 0M15 15l5 5",
  bars: "M5 20v-6M12 20V4M19 20V9",
  pulse: "M3 12h4l3-7 4 14 3-7h4",
  database: "M5 6c0-4 14-4 14 0S5 10 5 6v12c0 4 14 4 14 0V6M5 12c0 4 14 4 14 0",
  blocks: "M3 5h18v5H3zM3 14h7v5H3zM14 14h7v5h-7z",
  server: "M4 4h16v16H4zM4 12h16M8 8h1M8 16h1",
  nodes: "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM12 9v3M6 15v-3h12v3",
  clock: `${RING}M12 7v5l3 3`,
  info: `${RING}M12 11v5M12 8v.1`,
  file: "M6 3h8l5 5v13H6zM10 13h5M10 17h5",
  flag: "M6 21V4h13l-3 5 3 5H6",
  rewind: "M4 12a8 8 0 1 0 2.5-5.8L4 8.5M4 4v4.5h4.5M12 8v4l3 2",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13",
  shield: "M12 3 5 6v6c0 4 3 7 7 9 4-2 7-5 7-9V6zM9 12l2 2 4-4",
  sliders: "M4 7h16M4 17h16M9 4v6M15 14v6",
  menu: "M4 6h16M4 12h16M4 18h16",
  more: "M11.5 5h1v1h-1zM11.5 11.5h1v1h-1zM11.5 18h1v1h-1z",
  left: "m14 6-6 6 6 6",
  right: "m10 6 6 6-6 6",
  plus: "M5 12h14M12 5v14",
  minus: "M5 12h14",
};
export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg className="icon" viewBox="0 0 24 24" aria-hidden>
      <path d={PATHS[name]} />
    </svg>
  );
}

type Props = { icon: IconName; label: string; ref?: Ref<HTMLButtonElement> } & ElementProps<"button", "color">;

export function IconButton({ icon, label, ...rest }: Props) {
  return (
    <ActionIcon variant="default" size={30} aria-label={label} title={label} {...rest}>
      <Icon name={icon} />
    </ActionIcon>
  );
}
