// The floating addresses, if the cluster has any.

import { usePoll } from "../../api/poll";
import type { FloatingAddress, Page } from "../../api/types";
import { Badge } from "../../components/badge";
import { Loaded } from "../../components/feedback";
import { NodeLinks } from "../../components/node-links";
import { Table } from "../../components/table";

export function FloatingAddresses() {
  const addresses = usePoll<Page<FloatingAddress>>("/addresses");
  if (!addresses.data?.items.length) return null;
  return (
    <>
      <h2>Floating addresses</h2>
      <Loaded resource={addresses}>
        {({ items }) => (
          <Table
            label="Floating addresses"
            rows={items}
            rowKey={({ address }) => address}
            columns={{
              Address: ({ address }) => <code>{address}</code>,
              Holder: ({ holders }) =>
                holders.length > 0 ? (
                  <NodeLinks names={holders} />
                ) : (
                  <Badge state="none" tone="bad" />
                ),
              Standby: ({ standby }) => <NodeLinks names={standby} />,
            }}
          />
        )}
      </Loaded>
    </>
  );
}
