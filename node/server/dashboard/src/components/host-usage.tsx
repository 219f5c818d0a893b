// What a host uses, as its kernel measures it, and what its tasks have reserved.

import { usePoll } from "../api/poll";
import { useNamespace } from "../api/session";
import type { ClusterNode, HostUsage, Page } from "../api/types";
import * as format from "../format";
import { CapacityMeters, Meter } from "./meter";

/** Each request asks every member. */
const USAGE_POLL_MS = 5000;

/** Returns a lookup by node. A token with a namespace cannot read host usage. */
export function useHostUsage(): (node: ClusterNode) => HostUsage | undefined {
  const path = useNamespace() ? undefined : "/usage";
  const { data, error } = usePoll<Page<HostUsage>>(path, USAGE_POLL_MS);
  return (node) => (error ? undefined : data?.items.find((usage) => usage.node === node.id));
}

function UsageMeters({ usage }: { usage: HostUsage }) {
  const meter = (label: string, value: number, max: number, text: string) => (
    <Meter label={label} value={value} max={max} text={text} />
  );
  const bytes = (label: string, value: number, max: number) =>
    meter(label, value, max, `${format.bytes(value)} of ${format.bytes(max)}`);
  const percent = format.number((100 * usage.cpu_used_milli) / (usage.cpu_milli || 1));
  const cores = format.count(usage.cpu_milli / 1000, "core");
  return (
    <>
      {meter("CPU", usage.cpu_used_milli, usage.cpu_milli, `${percent}% of ${cores}`)}
      {bytes("Memory", usage.memory_used_bytes, usage.memory_bytes)}
      {bytes("Disk", usage.disk_used_bytes, usage.disk_bytes)}
    </>
  );
}

export function NodeResources({ node, usage }: { node: ClusterNode; usage?: HostUsage }) {
  return (
    <>
      {!useNamespace() && (
        <fieldset class="meters" data-testid="usage">
          <legend>Host usage</legend>
          {usage ? <UsageMeters usage={usage} /> : <p class="muted">Unknown</p>}
        </fieldset>
      )}
      <fieldset class="meters reserved" data-testid="reserved">
        <legend>Reserved by tasks</legend>
        {node.free ? (
          <CapacityMeters capacity={node.capacity} free={node.free} />
        ) : (
          <p class="muted">Unknown; the node offers {format.resources(node.capacity)}</p>
        )}
      </fieldset>
    </>
  );
}
