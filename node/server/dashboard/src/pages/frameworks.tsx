// Mesos frameworks with their shares and outstanding offers.

import { remove } from "../api/client";
import { usePoll } from "../api/poll";
import { useHasRole } from "../api/session";
import type { Framework, Page } from "../api/types";
import { Action } from "../components/action";
import { Badge } from "../components/badge";
import { Empty, Loaded } from "../components/feedback";
import { Facts, PageHeader } from "../components/layout";
import { Meter } from "../components/meter";
import { Sliced } from "../components/paged";
import { Table } from "../components/table";
import { notify } from "../components/toast";
import * as format from "../format";
import { url } from "../router";

function FrameworkCard({ framework }: { framework: Framework }) {
  const { name, offers, share } = framework;
  const canTearDown = useHasRole("admin") && framework.state !== "completed";
  async function tearDown(): Promise<undefined> {
    await remove(url(["frameworks", framework.id]));
    notify(`Tearing down ${name}`);
  }
  return (
    <article class="card" aria-label={name}>
      <header>
        <h2>{name}</h2>
        <Badge state={framework.state} />
        {canTearDown && (
          <div class="actions">
            <Action
              name="teardown"
              label="Tear down"
              title={`Tear down ${name}?`}
              destructive
              run={tearDown}
            >
              <p>All its tasks are stopped, and it cannot subscribe with this ID again.</p>
            </Action>
          </div>
        )}
      </header>
      <Facts
        facts={{
          Roles: framework.roles.join(", "),
          Namespace: framework.namespace,
          Owner: framework.owner,
          "Subscribed at": framework.node,
          "Running tasks": format.number(framework.tasks),
          Reserved: format.resources(framework.used),
          ID: <code>{framework.id}</code>,
        }}
      />
      <Meter
        label="Dominant share"
        value={share}
        max={1}
        text={`${format.number(share * 100, 1)}%`}
      />
      {offers.length > 0 && (
        <details>
          <summary>{format.count(offers.length, "outstanding offer")}</summary>
          <Table
            label={`Offers to ${name}`}
            rows={offers}
            rowKey={(offer) => offer.id}
            columns={{
              Node: (offer) => offer.node,
              Role: (offer) => offer.role,
              Resources: (offer) => format.resources(offer.resources),
            }}
          />
        </details>
      )}
    </article>
  );
}

export function FrameworksPage() {
  const frameworks = usePoll<Page<Framework>>("/frameworks");
  return (
    <>
      <PageHeader title="Frameworks" />
      <Loaded resource={frameworks}>
        {({ items }) =>
          items.length === 0 ? (
            <Empty>No Mesos framework has subscribed.</Empty>
          ) : (
            <Sliced items={items}>
              {(shown) => shown.map((it) => <FrameworkCard key={it.id} framework={it} />)}
            </Sliced>
          )
        }
      </Loaded>
    </>
  );
}
