// The cluster's upgrade, until it is finalized.

import { usePoll } from "../../api/poll";
import { useNamespace } from "../../api/session";
import type { Build, Upgrade } from "../../api/types";
import { Badge } from "../../components/badge";
import { NodeLinks } from "../../components/node-links";
import { Table } from "../../components/table";

function buildName({ version, commit }: Build): string {
  return `${version} (${commit})`;
}

function title({ action, release }: Upgrade): string {
  if (action === "daemons" || !release) return "Replacement of old daemons";
  return `${action === "undo" ? "Undo of" : "Upgrade to"} ${buildName(release)}`;
}

export function UpgradeProgress() {
  // The route refuses namespaced tokens. While the agent restarts, the last reply stays.
  const upgrade = usePoll<Upgrade>(useNamespace() ? undefined : "/upgrade").data;
  if (!upgrade || upgrade.state === "none" || upgrade.state === "finalized") return null;
  return (
    <>
      <h2 data-testid="upgrade">
        {title(upgrade)} <Badge state={upgrade.state} />
      </h2>
      <Table
        label="Upgrade"
        rows={upgrade.nodes}
        columns={{
          Node: ({ name }) => <NodeLinks names={[name]} />,
          Build: ({ build }) => buildName(build),
          Step: ({ step, reachable }) => (
            <span class="inline">
              {step && <Badge state={step} />}
              {!reachable && <Badge state="unreachable" />}
            </span>
          ),
          Note: ({ note }) => note,
        }}
      />
    </>
  );
}
