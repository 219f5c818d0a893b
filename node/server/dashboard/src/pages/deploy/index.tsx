// Deploys a pasted file, or a Git repository.

import { useHasRole } from "../../api/session";
import { Empty } from "../../components/feedback";
import { PageHeader } from "../../components/layout";
import { useRoute } from "../../router";
import { EMPTY_DRAFT } from "./draft";
import { FollowAction } from "./follow";
import { DeployForm } from "./form";

export function DeployPage() {
  const [canDeploy, isAdmin] = [useHasRole("deployer"), useHasRole("admin")];
  const name = useRoute().query.get("draft") ?? "new";
  return (
    <>
      <PageHeader title="Deploy">{isAdmin && <FollowAction />}</PageHeader>
      {canDeploy ? (
        <DeployForm key={name} name={name} initial={EMPTY_DRAFT} />
      ) : (
        <Empty>Your role cannot deploy jobs.</Empty>
      )}
    </>
  );
}
