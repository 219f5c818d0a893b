// Runs and verifies backups, and restores a volume.

import { useId, useState } from "preact/hooks";
import { get } from "../api/client";
import { usePoll } from "../api/poll";
import { type Operation, runOperation } from "../api/stream";
import type { BackupReport, BackupStatus, Page, RestoreReport, Volume } from "../api/types";
import { Action, field } from "../components/action";
import { Badge } from "../components/badge";
import { Warning, withCode } from "../components/feedback";
import { Facts } from "../components/layout";
import * as format from "../format";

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

/** A project's named volume is saved as a part of its project volume. */
function lastGoodBackups({ volumes = {} }: BackupStatus, all: Volume[]) {
  const parts = all.flatMap((volume) => {
    const name = volume.replaced_by;
    const last = name && volumes[format.qualifiedName({ ...volume, name })];
    return last ? [[format.qualifiedName(volume), last] as const] : [];
  });
  return { ...volumes, ...Object.fromEntries(parts) };
}

/** The volume's name is free text, because older backups have volumes that were since deleted. */
function RestoreFields({ volume }: { volume?: string }) {
  const listId = useId();
  const [replaces, setReplaces] = useState(false);
  const status = usePoll<BackupStatus>("/backups/status").data;
  const all = usePoll<Page<Volume>>("/volumes").data?.items;
  const text = { autocomplete: "off", spellcheck: false } as const;
  // The agent's hints name the flags of `starling backup restore`.
  return (
    <>
      <label>
        Volume in the backup
        <input name="volume" list={listId} required defaultValue={volume} {...text} />
      </label>
      <datalist id={listId}>
        {Object.keys(status && all ? lastGoodBackups(status, all) : {}).map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      <label>
        New name, or NAMESPACE/NAME (--as)
        <input name="new_name" disabled={replaces} {...text} />
      </label>
      <label class="check notice bad">
        <input
          type="checkbox"
          name="replace"
          onChange={(event) => setReplaces(event.currentTarget.checked)}
        />
        <span>
          Overwrite the volume's present data instead (<code>--replace</code>). Stop its services
          first.
        </span>
      </label>
      <label>
        Backup ID (default: the volume's last good backup)
        <input name="backup" {...text} />
      </label>
      <div class="compose-options">
        <label>
          Copy of node (--from)
          <input name="from" placeholder="If there are several" {...text} />
        </label>
        <label>
          Onto node (--node)
          <input name="node" placeholder="The same" {...text} />
        </label>
      </div>
      <p class="muted">The restore stops if you close this dialog or leave the page.</p>
    </>
  );
}

const RESTORE_FIELDS = ["volume", "new_name", "from", "node", "backup"];

async function restore(form: FormData, operation: Operation) {
  const [name = "", new_name, from, node, chosen] = RESTORE_FIELDS.map((key) => field(form, key));
  const [status, { items }] = await Promise.all([
    get<BackupStatus>("/backups/status"),
    get<Page<Volume>>("/volumes"),
  ]);
  const body = {
    backup: { id: chosen ?? lastGoodBackups(status, items)[name]?.id },
    volume: { name, new_name, from, node, replace: form.has("replace") },
  };
  const report = await runOperation<RestoreReport>("/backups/restore", body, operation);
  return (
    <>
      <p role="status">
        Restored {name}
        {new_name && ` as ${report.volumes.join(", ")}`} from backup{" "}
        <code>{report.id.slice(0, 12)}</code>
        {report.time && ` of ${format.dateAndAge(report.time)}`}.
      </p>
      {warnings(report.notices)}
    </>
  );
}

export function RestoreAction({ label, volume }: { label?: string; volume?: string }) {
  return (
    <Action
      name="restore"
      label={label ?? "Restore a volume"}
      confirmLabel="Restore"
      title="Restore a volume"
      run={restore}
    >
      <RestoreFields volume={volume} />
    </Action>
  );
}
