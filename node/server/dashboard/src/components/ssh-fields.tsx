// The optional key and host keys for an SSH address.

import { field } from "./action";

/** OpenSSH refuses a key without its last line break. */
export function sshSecrets(form: FormData): { ssh_key?: string; ssh_known_hosts?: string } {
  const file = (name: string) => field(form, name)?.concat("\n");
  return { ssh_key: file("ssh_key"), ssh_known_hosts: file("ssh_known_hosts") };
}

export function SshFields() {
  return (
    <details>
      <summary>SSH</summary>
      <label>
        Private key
        <textarea name="ssh_key" rows={2} autocomplete="off" spellcheck={false} />
      </label>
      <label>
        The server's host keys, as in known_hosts
        <textarea name="ssh_known_hosts" rows={2} autocomplete="off" spellcheck={false} />
      </label>
    </details>
  );
}
