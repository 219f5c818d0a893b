// Links to nodes by name.

import type { ClusterNode } from "../api/types";
import * as format from "../format";
import { href } from "../router";

/** Keeps a table row short in a large cluster. */
const NAMES_MAX = 5;

export function isUnreachable({ state }: ClusterNode): boolean {
  return state === "silent" || state === "dead";
}

export function NodeLinks({ names }: { names: string[] }) {
  if (names.length === 0) return <span class="muted">none</span>;
  const hidden = names.length - NAMES_MAX;
  return (
    <span class="inline wrap">
      {names.slice(0, NAMES_MAX).map((name) => (
        <a key={name} href={href(["nodes", name])}>
          {name}
        </a>
      ))}
      {hidden > 0 && <span class="muted">{format.count(hidden, "more node")}</span>}
    </span>
  );
}
