// The connections from the node that serves the dashboard to the other nodes.

import type { ClusterNode } from "../../api/types";
import { Badge, toneOf } from "../../components/badge";
import { isUnreachable } from "../../components/node-links";
import { Table } from "../../components/table";
import * as format from "../../format";

/** In a large cluster, a node connects only to its neighbours. The other links are idle. */
function linkState(node: ClusterNode): string {
  if (isUnreachable(node)) return "down";
  if (node.over) return node.over === "relay" ? "relayed" : "direct";
  return node.state === "ready" ? "idle" : "down";
}

export function Links({ from, nodes }: { from: string; nodes: ClusterNode[] }) {
  const whileUp = (render: (node: ClusterNode) => string | undefined) => (node: ClusterNode) =>
    linkState(node) === "down" ? undefined : render(node);
  return (
    <Table
      label="Links"
      rows={nodes.filter((node) => !node.me)}
      empty="There are no other nodes."
      columns={{
        Link: (node) => (
          <span class="link">
            {from}
            <span
              class={`wire ${linkState(node)} ${toneOf(linkState(node))}`}
              role="img"
              aria-label="to"
            />
            {node.name}
          </span>
        ),
        State: (node) => <Badge state={linkState(node)} />,
        Transport: whileUp(({ over }) => (over === "relay" ? over : over?.toUpperCase())),
        "Round trip": whileUp(({ round_trip_us: time }) =>
          time === undefined ? undefined : `${format.number(time / 1000, 1)} ms`,
        ),
        "Last heard": ({ heard_ms }) =>
          heard_ms === null ? "never" : `${format.duration(heard_ms)} ago`,
      }}
    />
  );
}
