// One Compose project, with a tab for each view of it.

import type { ComponentType } from "preact";
import { usePoll } from "../../api/poll";
import type { Project } from "../../api/project-types";
import { concerns } from "../../api/projects";
import { useHasRole } from "../../api/session";
import { Empty, Loaded } from "../../components/feedback";
import { PageHeader, Tabs } from "../../components/layout";
import { RelatedProblems } from "../../components/problems";
import { HealthBadges } from "../../components/project-facts";
import { ProjectVerdict } from "../../components/verdict";
import { href, url } from "../../router";
import { OtherDrafts } from "../deploy/other-drafts";
import { ProjectActions } from "./actions";
import { EditTab } from "./edit";
import { HistoryTab } from "./history";
import { LogsTab } from "./logs";
import { ServicesTab } from "./services";
import { SourceTab } from "./source";
import { Progress, Summary } from "./summary";
import { VolumesTab } from "./volumes";

const TABS: [label: string, content: ComponentType<{ project: Project }>][] = [
  ["Services", ServicesTab],
  ["Logs", LogsTab],
  ["Volumes", VolumesTab],
  ["History", HistoryTab],
  ["Edit", EditTab],
  ["Source", SourceTab],
];

function exists({ revision, status }: Project): boolean {
  return revision > 0 || !!status.git || !!status.services;
}

export function ProjectPage({ id, tab = "services" }: { id: string; tab?: string }) {
  const canChange = useHasRole("deployer");
  const resource = usePoll<Project>(url(["projects", id, "status"]));
  const project = resource.data && exists(resource.data) ? resource.data : undefined;

  const available = TABS.filter(([label]) => canChange || label !== "Edit");
  const Content = available.find(([label]) => label.toLowerCase() === tab)?.[1] ?? ServicesTab;
  const tabs = available.map(([label, content]) => ({
    label,
    href: href(["projects", id, label.toLowerCase()]),
    current: content === Content,
  }));
  return (
    <>
      <PageHeader title={id} badges={project && <HealthBadges project={project} />}>
        {project && canChange && <ProjectActions project={project} />}
      </PageHeader>
      <Loaded resource={resource}>
        {() =>
          !project ? (
            <>
              <Empty>The cluster has no such project.</Empty>
              <OtherDrafts
                project={resource.data && `${resource.data.namespace}/${resource.data.name}`}
              />
            </>
          ) : (
            <>
              <Progress project={project} />
              <RelatedProblems matches={(problem) => concerns(problem, project)} />
              <Summary project={project} />
              <ProjectVerdict project={project} />
              <Tabs tabs={tabs} />
              <Content project={project} />
            </>
          )
        }
      </Loaded>
    </>
  );
}
