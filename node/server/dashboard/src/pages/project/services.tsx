// The state of each service of a project.

import type { Project, ServiceStatus } from "../../api/project-types";
import { projectHref } from "../../api/projects";
import { useHasRole } from "../../api/session";
import { Badge } from "../../components/badge";
import { withCode } from "../../components/feedback";
import { NodeLinks } from "../../components/node-links";
import { Table } from "../../components/table";
import { href } from "../../router";
import { RestartServiceAction } from "./actions";

export function ServicesTab({ project }: { project: Project }) {
  const canChange = useHasRole("deployer");
  const actions = ({ name, job }: ServiceStatus) =>
    job && (
      <span class="inline">
        <a href={projectHref(project, "logs", { service: name })}>Logs</a>
        {canChange && <a href={href(["jobs", job, "terminal"])}>Terminal</a>}
        {canChange && <RestartServiceAction project={project} service={name} />}
      </span>
    );
  return (
    <Table
      label="Services"
      rows={project.status.services ?? []}
      rowKey={({ name }) => name}
      empty="The project has no containers."
      columns={{
        Service: ({ name, job }) => (job ? <a href={href(["jobs", job])}>{name}</a> : name),
        State: ({ state }) => <Badge state={state} />,
        Ready: ({ job, ready, wanted }) => job && `${ready} of ${wanted}`,
        Image: ({ image }) => image && <code>{image}</code>,
        Nodes: ({ nodes }) => <NodeLinks names={nodes} />,
        Details: ({ detail }) => <div class="wrap">{detail ? withCode(detail) : null}</div>,
        Open: actions,
      }}
    />
  );
}
