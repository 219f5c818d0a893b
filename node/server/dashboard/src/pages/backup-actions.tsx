// Runs and verifies backups, and restores a volume under a new name.

import { useId } from "preact/hooks";
import { type Operation, runOperation } from "../api/stream";
import type { BackupReport, BackupStatus, RestoreReport } from "../api/types";
import { Action } from "../components/action";
import { Badge } from "../components/badge";
import { Warning, withCode } from "../components/feedback";
import { Facts } from "../components/layout";
import * as format from "../format";

const field = (form: FormData, name: string) => String(form.get(name)).trim() || undefined;

const warnings = (texts: string[]) =>
  texts.map((text) => <Warning key={text}>{withCode(text)}</Warning>);

function Report({ summary, report }: { summary: string; report: BackupReport }) {
  return (
    <>
      <p role="status">{summary}</p>
      <Facts
        facts={{
          ID: <code>{report.id.slice(0, 12)}</code>,
          Time: format.dateAndAge(report.time),
          State: <Badge state={report.state} />,
          Volumes: report.volumes.join(", "),
          Directories: report.directories.join(", "),
          "Left out": report.omitted.join("; "),
        }}
      />
      {warnings(report.failures)}
    </>
  );
}

export function RunAction() {
  async function run(_form: FormData, operation: Operation) {
    const report = await runOperation<BackupReport>("/backups", undefined, operation);
    return <Report summary={`The backup is ${report.state}.`} report={report} />;
  }
  return (
    <Action name="run" label="Back up now" title="Back up the cluster" continues run={run}>
      <p>Tasks may pause briefly. The backup continues if you close this dialog.</p>
    </Action>
  );
}

export function VerifyAction() {
  async function run(form: FormData, operation: Operation) {
    const query = { id: field(form, "backup") };
    const report = await runOperation<BackupReport>("/backups/verify", query, operation);
    return <Report summary="The check found no damage." report={report} />;
  }
  return (
    <Action name="verify" label="Verify" title="Verify a backup" continues run={run}>
      <p>The check reads all data in the repository. It continues if you close this dialog.</p>
      <label>
        Backup ID (default: the newest)
        <input name="backup" autocomplete="off" spellcheck={false} />
      </label>
    </Action>
  );
}

/** The volume's name is free text, because older backups have volumes that were since deleted. */
export function RestoreAction({ status: { volumes = {} } }: { status: BackupStatus }) {
  const listId = useId();
  async function run(form: FormData, operation: Operation) {
    const [name = "", new_name = "", from, chosen] = ["volume", "new_name", "from", "backup"].map(
      (key) => field(form, key),
    );
    const body = { backup: { id: chosen ?? volumes[name]?.id }, volume: { name, new_name, from } };
    const report = await runOperation<RestoreReport>("/backups/restore", body, operation);
    return (
      <>
        <p role="status">
          Restored {name} as {report.volumes.join(", ")} from backup{" "}
          <code>{report.id.slice(0, 12)}</code>
          {report.time && ` of ${format.dateAndAge(report.time)}`}.
        </p>
        {warnings(report.notices)}
      </>
    );
  }
  return (
    <Action
      name="restore"
      label="Restore a volume"
      confirmLabel="Restore"
      title="Restore a volume under a new name"
      run={run}
    >
      <label>
        Volume in the backup
        <input name="volume" list={listId} required autocomplete="off" spellcheck={false} />
      </label>
      <datalist id={listId}>
        {Object.keys(volumes).map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      <label>
        New name, or NAMESPACE/NAME
        <input name="new_name" required autocomplete="off" spellcheck={false} />
      </label>
      <label>
        Backup ID (default: the volume's last good backup)
        <input name="backup" autocomplete="off" spellcheck={false} />
      </label>
      <label>
        From node (only if the backup has several copies)
        <input name="from" autocomplete="off" spellcheck={false} />
      </label>
      <p class="muted">
        No data is overwritten. The restore stops if you close this dialog or leave the page.
      </p>
    </Action>
  );
}
