// Turns an event into a table row. Kinds that are unknown here are shown with their raw fields.

import type { ClusterEvent } from "../api/types";

export interface EventRow {
  key?: string;
  time?: number;
  kind: string;
  job?: string;
  subject: string;
  node?: string;
  actor?: string;
  details: string;
}

const KINDS: Record<string, string> = {
  "tender-opened": "auction opened",
  claimed: "task assigned",
  running: "task running",
  checked: "health changed",
  restarting: "task restarting",
  ended: "task ended",
  "claimed-twice": "task assigned twice",
  "ran-twice": "task ran twice",
  "node-away": "agent stopped",
  "node-lost": "node unreachable",
  "node-back": "node reachable",
  "node-judged": "node state changed",
  missed: "events missed",
};

const FIELDS: Record<string, string> = {
  slots: "tasks",
  indices: "task numbers",
  asked: "nodes asked",
};

/** Full job and node ids, also within a longer text. */
const IDS = /\b[0-9a-f]{32,64}\b/g;

function flatten(value: unknown): string {
  if (Array.isArray(value)) return value.map(flatten).join(" ");
  if (value === null || typeof value !== "object") return String(value ?? "");
  return Object.entries(value)
    .map(([field, inner]) => [FIELDS[field] ?? field.replaceAll("_", " "), flatten(inner)])
    .filter(([, text]) => text)
    .map(([field, text]) => `${field}: ${text}`)
    .join(", ");
}

export function describeEvent(source: ClusterEvent, names: Map<string, string>): EventRow {
  const { event, number, at, job, slot, node, name, actor, operation, target, ...rest } = source;
  const withNames = (text: string) => text.replace(IDS, (id) => names.get(id) ?? id.slice(0, 12));
  return {
    key: number?.toString(),
    time: at,
    kind: (operation ?? KINDS[event] ?? event).replace(/[-_]/g, " "),
    job: slot?.job ?? job,
    subject: withNames(target ?? (slot ? `${slot.job}.${slot.index}` : (job ?? ""))),
    node: node && (name ?? withNames(node)),
    actor,
    details: withNames(flatten(rest)),
  };
}
