// Creates an invitation for one new node.

import { post } from "../../api/client";
import { Action } from "../../components/action";
import * as format from "../../format";

const TTL_S = 3600;

async function invite() {
  const request = { role: "member", uses: 1, ttl_s: TTL_S };
  const { token, expires } = await post<{ token: string; expires: number }>(
    "/invitations",
    request,
  );
  return (
    <label>
      Run this command on the new host before {format.clock(expires)}. It is shown only once.
      <textarea
        readOnly
        rows={6}
        value={`starling join ${token}`}
        ref={(field) => {
          field?.focus();
          field?.setSelectionRange(0, field.value.length, "backward");
          field?.scrollTo(0, 0);
        }}
      />
    </label>
  );
}

export function InviteAction() {
  return (
    <Action name="invite" label="Invite a node" title="Invite a node" run={invite}>
      <p>
        The invitation admits one host within an hour. That host becomes a full member and can run
        jobs on every node.
      </p>
    </Action>
  );
}
