// One node: its details, its tasks, and cordon and drain.

import { Fragment } from "preact";
import { post } from "../api/client";
import { usePoll } from "../api/poll";
import { useHasRole } from "../api/session";
import type { ClusterNode, NodeImpact, Page, Task } from "../api/types";
import { Action } from "../components/action";
import { Empty, Loaded } from "../components/feedback";
import { NodeResources, useHostUsage } from "../components/host-usage";
import { IMPACT_POLL_MS, ImpactCard } from "../components/impact";
import { Facts, Labels, PageHeader } from "../components/layout";
import { Paged } from "../components/paged";
import { RelatedProblems } from "../components/problems";
import { TaskTable } from "../components/task-table";
import { notify } from "../components/toast";
import * as format from "../format";
import { url } from "../router";
import { NodeBadges } from "./overview/node-card";

function NodeActions({ node }: { node: ClusterNode }) {
  async function update(change: object, result: string): Promise<undefined> {
    const reply = await post<{ pending: boolean; notices: string[] }>(
      url(["nodes", node.id]),
      change,
    );
    const pending = `${node.name} is unreachable; the change applies when it returns`;
    notify(`${node.name} ${result}`, reply.pending ? [pending, ...reply.notices] : reply.notices);
  }
  const drain = (form: FormData) =>
    update({ drain: { deadline_ms: Number(form.get("minutes")) * 60_000 } }, "is draining");
  const label = node.cordoned ? "Uncordon" : "Cordon";
  return (
    <>
      <Action
        name={label.toLowerCase()}
        label={label}
        title={`${label} ${node.name}?`}
        run={() => update({ cordoned: !node.cordoned }, `is ${label.toLowerCase()}ed`)}
      >
        <p>
          {node.cordoned
            ? "The node accepts new tasks again, and a drain in progress ends."
            : "The node accepts no new tasks. Its tasks keep running."}
        </p>
      </Action>
      <Action name="drain" label="Drain" title={`Drain ${node.name}?`} destructive run={drain}>
        <p>
          The node is cordoned and its services move to other nodes. Batch tasks may finish until
          the deadline. Tasks with plain volumes or host paths keep running here, and so do Compose
          services without <code>restart</code>.
        </p>
        <label>
          Deadline in minutes
          <input name="minutes" type="number" min={0} defaultValue="60" required />
        </label>
      </Action>
    </>
  );
}

function Loss({ node }: { node: ClusterNode }) {
  const { data } = usePoll<Page<NodeImpact>>(url(["impact"], { node: node.id }), IMPACT_POLL_MS);
  return data?.items.map((impact) => (
    <Fragment key={impact.node}>
      <h2>If this node is lost</h2>
      <ImpactCard impact={impact} />
    </Fragment>
  ));
}

export function NodePage({ id }: { id: string }) {
  const isAdmin = useHasRole("admin");
  const usageOf = useHostUsage();
  // `/nodes/ID` dials the node, which is slow in a partition, and refuses namespaced tokens.
  const resource = usePoll<Page<ClusterNode>>("/nodes?all=true");
  const node = resource.data?.items.find((it) => it.id === id || it.name === id);
  return (
    <>
      <PageHeader title={node?.name ?? "Node"} badges={node && <NodeBadges node={node} />}>
        {node && isAdmin && <NodeActions node={node} />}
      </PageHeader>
      <Loaded resource={resource}>
        {() =>
          !node ? (
            <Empty>The cluster has no such node.</Empty>
          ) : (
            <>
              <RelatedProblems
                matches={(problem) => [problem.node, problem.caused_by].includes(node.name)}
              />
              <div class="cards wide">
                <div class="card">
                  <NodeResources node={node} usage={usageOf(node)} />
                </div>
                <div class="card">
                  <Facts
                    facts={{
                      ID: <code>{node.id.slice(0, 12)}</code>,
                      Version: node.version,
                      "Last heard":
                        !node.me &&
                        node.heard_ms !== null &&
                        `${format.duration(node.heard_ms)} ago`,
                      Addresses: node.addresses.map((it) => <div key={it}>{it}</div>),
                    }}
                  />
                  <Labels labels={node.labels} />
                </div>
              </div>
              <h2>Tasks</h2>
              <Paged<Task> path={["tasks"]} query={{ node: node.id }}>
                {(tasks) => <TaskTable tasks={tasks} />}
              </Paged>
              <Loss node={node} />
            </>
          )
        }
      </Loaded>
    </>
  );
}
