// Reboots hosts one at a time, and shows how far that is.

import { post, remove } from "../../api/client";
import { usePoll } from "../../api/poll";
import { useHasRole } from "../../api/session";
import type { ClusterNode, Page, Reboot } from "../../api/types";
import { Action } from "../../components/action";
import { Badge } from "../../components/badge";
import { Loaded, withCode } from "../../components/feedback";
import { NodeLinks } from "../../components/node-links";
import { Table } from "../../components/table";

function NodeChoices() {
  return (
    <Loaded resource={usePoll<Page<ClusterNode>>("/nodes")}>
      {({ items }) =>
        items.map(({ id, name }) => (
          <label class="check" key={id}>
            <input type="checkbox" name="nodes" value={id} defaultChecked />
            {name}
          </label>
        ))
      }
    </Loaded>
  );
}

function StartAction() {
  async function run(form: FormData): Promise<undefined> {
    await post("/reboot", { nodes: form.getAll("nodes"), allow_downtime: form.has("downtime") });
  }
  return (
    <Action
      name="reboot"
      label="Reboot hosts"
      confirmLabel="Reboot"
      title="Reboot hosts one at a time"
      destructive
      run={run}
    >
      <p>
        Each host is drained, rebooted and awaited before the next. The cluster goes on if you
        leave, and this page reconnects after its own host's turn.
      </p>
      <NodeChoices />
      <label class="check notice warn">
        <input type="checkbox" name="downtime" />
        Accept that tasks which cannot move are down meanwhile (--allow-downtime)
      </label>
    </Action>
  );
}

function CancelAction() {
  async function run(): Promise<undefined> {
    await remove("/reboot");
  }
  return (
    <Action name="cancel-reboot" label="End the reboot" title="End the rolling reboot?" run={run}>
      <p>No further host is rebooted. A host that is restarting cannot be stopped.</p>
    </Action>
  );
}

export function RebootSection() {
  const isAdmin = useHasRole("admin");
  const reboot = usePoll<Reboot>("/reboot");
  const state = reboot.data?.state;
  return (
    <>
      <div class="section-header" data-testid="reboot">
        <h2>Rolling reboot</h2>
        {state && state !== "none" && (
          <Badge state={state} tone={state === "running" ? "warn" : undefined} />
        )}
        <div class="actions">
          {isAdmin && (state === "running" || state === "halted") && <CancelAction />}
          {isAdmin && state && state !== "running" && <StartAction />}
        </div>
      </div>
      <Loaded resource={reboot}>
        {({ nodes, error }) => (
          <>
            {error && <p class="notice bad">{withCode(error)}</p>}
            <Table
              label="Rolling reboot"
              rows={nodes}
              empty="No reboot is under way."
              columns={{
                Node: ({ node }) => <NodeLinks names={[node]} />,
                Step: ({ step }) => <Badge state={step} />,
                Note: ({ note }) => <div class="wrap">{note && withCode(note)}</div>,
              }}
            />
          </>
        )}
      </Loaded>
    </>
  );
}
