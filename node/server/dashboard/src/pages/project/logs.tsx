// The output of all services of a project, merged by time.

import type { Project } from "../../api/project-types";
import { LogView } from "../../components/log-view";
import { updateQuery, useRoute } from "../../router";

const ENDED = ["stopped", "completed", "failed"];

export function LogsTab({ project }: { project: Project }) {
  const selected = useRoute().query.get("service") ?? "";
  const services = (project.status.services ?? []).filter(({ job }) => job);
  const one = services.find(({ name }) => name === selected);
  const shown = one ? [one] : services;
  const all = ["projects", `${project.namespace}/${project.name}`, "logs"];
  return (
    <LogView
      path={one?.job ? ["jobs", one.job, "logs"] : all}
      tasks={shown.reduce((sum, { wanted }) => sum + wanted, 0)}
      lifetime={shown.every(({ state }) => ENDED.includes(state)) ? "finite" : "endless"}
      nodes={shown.flatMap(({ nodes }) => nodes)}
      // A job's log ends with the job, so each start needs a new request.
      version={[
        project.revision,
        ...shown.map(({ job, state }) => `${job} ${ENDED.includes(state)}`),
      ].join()}
    >
      <select
        name="service"
        aria-label="Service"
        value={one ? selected : ""}
        onChange={(event) => updateQuery({ service: event.currentTarget.value })}
      >
        <option value="">All services</option>
        {services.map(({ name }) => (
          <option key={name} value={name}>
            {name}
          </option>
        ))}
      </select>
    </LogView>
  );
}
