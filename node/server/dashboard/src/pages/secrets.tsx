// The names of secrets, configs and registry credentials. Values are never requested.

import type { StoredObject } from "../api/types";
import { Badge } from "../components/badge";
import { JobLinks } from "../components/job-links";
import { PageHeader, Tabs } from "../components/layout";
import { Paged } from "../components/paged";
import { Table } from "../components/table";
import * as format from "../format";
import { href, useRoute } from "../router";

const KINDS = [
  { kind: "secrets", label: "Secrets" },
  { kind: "configs", label: "Configs" },
  { kind: "registries", label: "Registry credentials" },
] as const;

export function SecretsPage() {
  const requested = useRoute().query.get("kind");
  const { kind, label } = KINDS.find((it) => it.kind === requested) ?? KINDS[0];
  const tabs = KINDS.map((it) => ({
    label: it.label,
    href: href(["secrets"], { kind: it.kind }),
    current: it.kind === kind,
  }));
  return (
    <>
      <PageHeader title="Secrets" />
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
