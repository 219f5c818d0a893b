// The first page: health, projects, nodes and links.

import { useContext } from "preact/hooks";
import { usePoll } from "../../api/poll";
import type { Project } from "../../api/project-types";
import { StatusContext, useHasRole } from "../../api/session";
import type { ClusterNode, Page, Status, Task } from "../../api/types";
import { useHostUsage } from "../../components/host-usage";
import { PageHeader } from "../../components/layout";
import { Paged } from "../../components/paged";
import * as format from "../../format";
import { href, url } from "../../router";
import { FloatingAddresses } from "./addresses";
import { Health } from "./health";
import { InviteAction } from "./invite";
import { Links } from "./links";
import { NodeCard } from "./node-card";
import { Projects } from "./projects";
import { UpgradeProgress } from "./upgrade";

/** With more tasks than this, the cards show only counts and the tasks are not fetched. */
const TASKS_MAX = 100;

function HostWarnings({ status: { name, warnings } }: { status: Status }) {
  if (warnings.length === 0) return null;
  return (
    <details class="card">
      <summary>
        {format.count(warnings.length, "warning")} about {name}
      </summary>
      {warnings.map((warning) => (
        <p key={warning}>{warning}</p>
      ))}
    </details>
  );
}

export function OverviewPage() {
  const status = useContext(StatusContext);
  const projects = usePoll<Page<Project>>("/projects?status=true");
  const canDeploy = useHasRole("deployer");
  const isAdmin = useHasRole("admin");
  const usageOf = useHostUsage();
  const showsTasks = status.data && status.data.tasks_running <= TASKS_MAX;
  const tasks = usePoll<Page<Task>>(showsTasks ? url(["tasks"], { limit: TASKS_MAX }) : undefined);
  const tasksOn = (node: ClusterNode) =>
    tasks.data?.items.filter((it) => it.node === node.id) ?? [];
  return (
    <>
      <PageHeader title="Overview">
        {isAdmin && <InviteAction />}
        {canDeploy && (
          <a class="button primary" href={href(["deploy"])}>
            Deploy
          </a>
        )}
      </PageHeader>
      <Health status={status} projects={projects} />
      <UpgradeProgress />
      <Projects projects={projects} />
      <FloatingAddresses />
      <Paged<ClusterNode> path={["nodes"]}>
        {(nodes) => (
          <>
            <h2>Nodes</h2>
            <div class="cards">
              {nodes.map((node) => (
                <NodeCard key={node.id} node={node} usage={usageOf(node)} tasks={tasksOn(node)} />
              ))}
            </div>
            <h2>Links</h2>
            <Links from={status.data?.name ?? ""} nodes={nodes} />
          </>
        )}
      </Paged>
      {status.data && <HostWarnings status={status.data} />}
    </>
  );
}
