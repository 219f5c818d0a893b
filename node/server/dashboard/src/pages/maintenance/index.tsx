// Planned work on the hosts, and what an unplanned loss would do.

import { usePoll } from "../../api/poll";
import { useHasRole } from "../../api/session";
import type { BackupStatus, NodeImpact, Page } from "../../api/types";
import { Loaded } from "../../components/feedback";
import { IMPACT_POLL_MS, ImpactCard } from "../../components/impact";
import { PageHeader } from "../../components/layout";
import * as format from "../../format";
import { RestoreAction } from "../backup-actions";
import { RebootSection } from "./reboot";
import { TiebreakerSection } from "./tiebreaker";

function Losses() {
  const impact = usePoll<Page<NodeImpact>>("/impact", IMPACT_POLL_MS);
  return (
    <>
      <h2>
        If a node is lost{" "}
        {impact.loadedAt && <span class="muted">as of {format.clock(impact.loadedAt)}</span>}
      </h2>
      <Loaded resource={impact}>
        {({ items }) => (
          <div class="cards wide">
            {items.map((item) => (
              <ImpactCard key={item.node} impact={item} />
            ))}
          </div>
        )}
      </Loaded>
    </>
  );
}

export function MaintenancePage() {
  const isAdmin = useHasRole("admin");
  const hasBackups = usePoll<BackupStatus>("/backups/status").data?.configured ?? false;
  return (
    <>
      <PageHeader title="Maintenance">{isAdmin && hasBackups && <RestoreAction />}</PageHeader>
      <RebootSection />
      <Losses />
      <TiebreakerSection hasBackups={hasBackups} />
    </>
  );
}
