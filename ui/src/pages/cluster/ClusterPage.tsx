// /cluster. The node renders it, so that it works without JavaScript. Here it is moved into the frame, and its times are
// shown in the user's zone.

import { useEffect } from "react";
import { useZone } from "../../lib/settings";
import { localizeTimes } from "../../lib/time";

const rendered = document.getElementById("cluster")!;
const originals = new WeakMap<Node, string>();

function adopt(parent: HTMLElement | null) {
  parent?.append(rendered);
}

function localize(zone: string) {
  const texts = document.createNodeIterator(rendered, NodeFilter.SHOW_TEXT);
  for (let node; (node = texts.nextNode());) {
    const original = originals.get(node) ?? node.nodeValue!;
    originals.set(node, original);
    node.nodeValue = localizeTimes(original, zone);
  }
}

export function ClusterPage() {
  const zone = useZone();
  useEffect(() => {
    const observer = new MutationObserver(() => localize(zone));
    observer.observe(rendered.querySelector("#live")!, { childList: true });
    localize(zone);
    return () => observer.disconnect();
  }, [zone]);
  return <div ref={adopt} />;
}
