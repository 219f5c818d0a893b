// Maps the address to a page.

import { Empty } from "../components/feedback";
import { PageHeader } from "../components/layout";
import { useRoute } from "../router";
import { BackupsPage } from "./backups";
import { ConflictsPage } from "./conflicts";
import { DeployPage } from "./deploy";
import { EventsPage } from "./events";
import { FrameworksPage } from "./frameworks";
import { ImagesPage } from "./images";
import { JobPage } from "./job";
import { JobsPage } from "./jobs";
import { MaintenancePage } from "./maintenance";
import { NetworksPage } from "./networks";
import { NodePage } from "./node";
import { OverviewPage } from "./overview";
import { ProjectPage } from "./project";
import { SecretsPage } from "./secrets";
import { VolumesPage } from "./volumes";

export function CurrentPage() {
  const [section = "nodes", id, tab] = useRoute().path;
  switch (section) {
    case "nodes":
      return id ? <NodePage id={id} /> : <OverviewPage />;
    case "projects":
      return id ? <ProjectPage id={id} tab={tab} /> : <OverviewPage />;
    case "maintenance":
      return <MaintenancePage />;
    case "jobs":
      return id ? <JobPage id={id} tab={tab} /> : <JobsPage />;
    case "deploy":
      return <DeployPage />;
    case "frameworks":
      return <FrameworksPage />;
    case "networks":
      return <NetworksPage />;
    case "volumes":
      return <VolumesPage />;
    case "backups":
      return <BackupsPage />;
    case "images":
      return <ImagesPage />;
    case "secrets":
      return <SecretsPage />;
    case "conflicts":
      return <ConflictsPage />;
    case "events":
      return <EventsPage />;
    default:
      return (
        <>
          <PageHeader title="Page not found" />
          <Empty>
            <a href="#/">Go to the overview</a>
          </Empty>
        </>
      );
  }
}
