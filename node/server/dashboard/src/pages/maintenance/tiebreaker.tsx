// The storage that gives two nodes a third vote.

import { post, remove } from "../../api/client";
import { usePoll } from "../../api/poll";
import { useHasRole } from "../../api/session";
import type { Accepted, Tiebreaker } from "../../api/types";
import { Action, field } from "../../components/action";
import { Badge } from "../../components/badge";
import { Empty, Loaded, Warnings } from "../../components/feedback";
import { Facts } from "../../components/layout";
import { NodeLinks } from "../../components/node-links";
import { SshFields, sshSecrets } from "../../components/ssh-fields";
import { Table } from "../../components/table";
import { notify, warningsOf } from "../../components/toast";
import { parseVariables } from "../../variables";

function SetAction({ hasBackups }: { hasBackups: boolean }) {
  async function run(form: FormData): Promise<undefined> {
    const location = field(form, "location");
    const env = parseVariables(String(form.get("env")));
    const repository = location && { location, env, ...sshSecrets(form) };
    notify(
      "The tie-breaker is set",
      warningsOf(await post<Accepted>("/tiebreaker", { repository })),
    );
  }
  return (
    <Action
      name="set-tiebreaker"
      label="Set a tie-breaker"
      confirmLabel="Set"
      title="Set the tie-breaker"
      run={run}
    >
      <p>It must not be on one of the nodes. It is tested before it is used.</p>
      <label>
        sftp:USER@HOST:PATH or s3:URL{hasBackups && " (default: the backups' repository)"}
        <input name="location" required={!hasBackups} autocomplete="off" spellcheck={false} />
      </label>
      <label>
        Credentials for S3, one NAME=value per line
        <textarea name="env" rows={2} autocomplete="off" spellcheck={false} />
      </label>
      <SshFields />
    </Action>
  );
}

function RemoveAction() {
  async function run(): Promise<undefined> {
    notify("The tie-breaker is removed", warningsOf(await remove<Accepted>("/tiebreaker")));
  }
  return (
    <Action
      name="remove-tiebreaker"
      label="Remove"
      title="Remove the tie-breaker?"
      destructive
      run={run}
    >
      <p>With only two nodes, no volume fails over by itself afterwards.</p>
    </Action>
  );
}

function Votes({ tiebreaker: { repository, problems, volumes } }: { tiebreaker: Tiebreaker }) {
  if (!repository)
    return <Empty>None is set. Two nodes need one to fail over; three do not.</Empty>;
  return (
    <>
      <Warnings warnings={problems} />
      <div class="card" data-testid="tiebreaker">
        <Facts facts={{ Location: <code>{repository}</code> }} />
      </div>
      <Table
        label="Votes"
        rows={volumes}
        columns={{
          Volume: ({ volume }) => volume,
          "Voting nodes": ({ voters }) => <NodeLinks names={voters} />,
          "Tie-breaker": ({ votes }) => (
            <Badge
              state={votes ? "votes" : "does not vote"}
              tone={votes && problems.length === 0 ? "good" : "neutral"}
            />
          ),
        }}
      />
    </>
  );
}

export function TiebreakerSection({ hasBackups }: { hasBackups: boolean }) {
  const isAdmin = useHasRole("admin");
  const resource = usePoll<Tiebreaker>("/tiebreaker");
  return (
    <>
      <div class="section-header">
        <h2>Tie-breaker</h2>
        {isAdmin && resource.data && (
          <div class="actions">
            {resource.data.repository && <RemoveAction />}
            <SetAction hasBackups={hasBackups} />
          </div>
        )}
      </div>
      <Loaded resource={resource}>{(tiebreaker) => <Votes tiebreaker={tiebreaker} />}</Loaded>
    </>
  );
}
