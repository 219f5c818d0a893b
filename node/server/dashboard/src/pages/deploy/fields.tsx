// The controls of the deployment form.

import type { Draft } from "./draft";

const EXAMPLE = `services:
  web:
    image: nginx:1.27
    restart: always
    ports: ["8080:80"]`;

interface FieldsProps {
  draft: Draft;
  onChange: (draft: Draft) => void;
}

type TextField = Exclude<keyof Draft, "removesOrphans" | "parent">;

export function Fields({ draft, onChange }: FieldsProps) {
  const isNew = draft.parent === undefined;
  const bind = (name: TextField) => ({
    name,
    value: draft[name],
    spellcheck: false,
    onInput: ({ currentTarget: { value } }: { currentTarget: { value: string } }) =>
      onChange({ ...draft, [name]: value }),
  });
  const seconds = { type: "number", min: 0, max: 3600, required: true } as const;
  return (
    <>
      <label>
        {isNew ? "Compose file, job file (TOML or JSON) or Marathon app" : "Compose file"}
        <textarea {...bind("file")} rows={isNew ? 12 : 18} required placeholder={EXAMPLE} />
      </label>
      <label>
        Compose variables, as in .env
        <textarea {...bind("variables")} rows={3} autocomplete="off" />
      </label>
      <div class="compose-options">
        {isNew && (
          <label>
            Project, or NAMESPACE/PROJECT
            <input {...bind("project")} autocomplete="off" placeholder="The file's name field" />
          </label>
        )}
        <label>
          Copies of the data
          <select {...bind("copies")}>
            {isNew && <option value="">The file's or the project's</option>}
            <option value="1">1: no failover</option>
            <option value="2">2: fails over</option>
            <option value="3">3: fails over</option>
          </select>
        </label>
        <label>
          Guard
          <select {...bind("guard")}>
            {isNew && <option value="">The project's</option>}
            <option value="off">Off</option>
            <option value="on">On: undo an update that fails</option>
          </select>
        </label>
        {draft.guard === "on" && (
          <>
            <label>
              Trial, in seconds
              <input {...bind("trial")} {...seconds} />
            </label>
            <label>
              Time to start, in seconds
              <input {...bind("start")} {...seconds} />
            </label>
          </>
        )}
      </div>
      <label class="check">
        <input
          type="checkbox"
          name="remove_orphans"
          checked={draft.removesOrphans}
          onChange={(event) => onChange({ ...draft, removesOrphans: event.currentTarget.checked })}
        />
        Remove orphans: the services that are not in the file. Their volumes are kept.
      </label>
    </>
  );
}
