// Lists secrets, configs and registry credentials, and creates the first two. Values are never read.

import { post } from "../api/client";
import { useHasRole, useNamespace } from "../api/session";
import type { Accepted, StoredObject } from "../api/types";
import { Action } from "../components/action";
import { Badge } from "../components/badge";
import { JobLinks } from "../components/job-links";
import { PageHeader, Tabs } from "../components/layout";
import { Paged } from "../components/paged";
import { Table } from "../components/table";
import { notify, warningsOf } from "../components/toast";
import * as format from "../format";
import { href, useRoute } from "../router";

const KINDS = [
  { kind: "secrets", label: "Secrets" },
  { kind: "configs", label: "Configs" },
  { kind: "registries", label: "Registry credentials" },
] as const;

function base64(text: string): string {
  return btoa(
    Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""),
  );
}

function CreateAction({ noun }: { noun: "secret" | "config" }) {
  const namespace = useNamespace();
  async function run(form: FormData): Promise<undefined> {
    const typed = String(form.get("name")).trim();
    const name = namespace && !typed.includes("/") ? `${namespace}/${typed}` : typed;
    const data = base64(String(form.get("value")));
    notify(
      `Created ${noun} ${name}`,
      warningsOf(await post<Accepted>(`/${noun}s`, { name, data })),
    );
  }
  return (
    <Action
      name="create"
      label={`Create a ${noun}`}
      confirmLabel="Create"
      title={`Create a ${noun}`}
      run={run}
    >
      <label>
        {namespace ? "Name" : "Name, or NAMESPACE/NAME"}
        <input name="name" required autocomplete="off" spellcheck={false} />
      </label>
      <label>
        Value
        <textarea name="value" rows={5} required autocomplete="off" spellcheck={false} />
      </label>
      <p class="muted">
        The value is stored as typed, including a final line break.
        {noun === "secret" && " It is encrypted, and is not shown again."}
      </p>
    </Action>
  );
}

export function SecretsPage() {
  const canCreate = useHasRole("deployer");
  const requested = useRoute().query.get("kind");
  const { kind, label } = KINDS.find((it) => it.kind === requested) ?? KINDS[0];
  const tabs = KINDS.map((it) => ({
    label: it.label,
    href: href(["secrets"], { kind: it.kind }),
    current: it.kind === kind,
  }));
  return (
    <>
      <PageHeader title="Secrets">
        {canCreate && kind !== "registries" && (
          <CreateAction noun={kind === "secrets" ? "secret" : "config"} />
        )}
      </PageHeader>
      <Tabs tabs={tabs} />
      <Paged<StoredObject> path={[kind]}>
        {(rows) => (
          <Table
            label={label}
            rows={rows}
            empty={`No ${label.toLowerCase()}.`}
            columns={{
              Name: (object) => (
                <span class="inline">
                  {format.qualifiedName(object)}
                  {object.conflict && <Badge state="conflict" />}
                </span>
              ),
              Version: (object) => object.version,
              Updated: (object) => format.ago(object.updated),
              "Updated on": (object) => object.updated_by,
              "Used by": (object) => <JobLinks names={object.used_by} />,
            }}
          />
        )}
      </Paged>
    </>
  );
}
