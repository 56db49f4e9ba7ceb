// Finds elements that overlap or are clipped.

import assert from "node:assert/strict";
import { until } from "./servers.js";

/** Fails if the open page has a fault on a desktop or on a phone. */
export async function checkLayout(page) {
  for (const width of [1440, 390]) {
    await page.setViewportSize({ width, height: 900 });
    // Charts take their new size some frames later.
    await until(async () => {
      assert.deepEqual(await page.evaluate(layoutFaults), [], `${page.url()} at ${width} pixels`);
      return true;
    });
  }
}

/**
 * Runs in the browser, and returns one line for each fault. Positioned elements, such as tooltips and the marks of a
 * time axis, lie over others on purpose, so only their content is checked.
 */
export function layoutFaults() {
  /** Pixels. Joined controls share a border, and glyphs may be higher than their line. */
  const TOLERANCE = 3;
  const faults = [];
  const name = (one) => `${[one.localName, ...one.classList].join(".")} "${one.textContent.slice(0, 30)}"`;
  const hasBox = (one) => !["inline", "contents"].includes(getComputedStyle(one).display);
  const AXES = [
    ["left", "right", "overflowX"],
    ["top", "bottom", "overflowY"],
  ];

  /** The boxes and the lines of text that `parent` lays out. */
  function contentOf(parent) {
    return [...parent.childNodes].flatMap((node) => {
      if (node instanceof Text) {
        // White space at the end of a line may hang over the edge.
        return [...node.data.matchAll(/\S+/g)].slice(0, 50).flatMap((word) => {
          const range = new Range();
          range.setStart(node, word.index);
          range.setEnd(node, word.index + word[0].length);
          return [...range.getClientRects()].map((box) => ({ box, text: word[0] }));
        });
      }
      if (!(node instanceof Element) || !["static", "relative"].includes(getComputedStyle(node).position)) return [];
      if (!hasBox(node) && node instanceof HTMLElement) return contentOf(node);
      return node.checkVisibility() ? [{ box: node.getBoundingClientRect(), node }] : [];
    });
  }

  for (const parent of document.querySelectorAll("body *")) {
    if (!(parent instanceof HTMLElement) || !parent.checkVisibility() || !hasBox(parent)) continue;
    const [style, outer] = [getComputedStyle(parent), parent.getBoundingClientRect()];
    const content = contentOf(parent).filter(({ box }) => box.width > 0 && box.height > 0);
    const describe = ({ node, text }) => (node ? name(node) : `text "${text}"`);
    for (const [i, one] of content.entries()) {
      for (const [start, end, overflow] of AXES) {
        const isShortened = overflow === "overflowX" && style.textOverflow === "ellipsis";
        if (isShortened || ["auto", "scroll"].includes(style[overflow])) continue;
        if (Math.max(outer[start] - one.box[start], one.box[end] - outer[end]) <= TOLERANCE) continue;
        const verb = style[overflow] === "visible" ? "sticks out of" : "is clipped by";
        faults.push(`${describe(one)} ${verb} ${name(parent)}`);
      }
      for (const other of content.slice(0, i)) {
        const shared = ([start, end]) =>
          Math.min(one.box[end], other.box[end]) - Math.max(one.box[start], other.box[start]);
        if ((one.node || other.node) && AXES.every((axis) => shared(axis) > TOLERANCE))
          faults.push(`${describe(one)} overlaps ${describe(other)}`);
      }
    }
  }
  return faults;
}
