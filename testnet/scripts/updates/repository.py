"""A Git repository on an OpenSSH server, outside the cluster."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..common import Arg, run, wait_until
from ..common.hosts import GATEWAY
from ..network.lab import background

SSH_PORT = 2222
AUTHOR = ["-c", "user.name=Test", "-c", "user.email=test@example.org"]


@dataclass(frozen=True)
class Repository:
    directory: Path

    @property
    def url(self) -> str:
        return f"ssh://root@{GATEWAY}:{SSH_PORT}{self.directory}/origin.git"

    @property
    def login(self) -> list[Arg]:
        """The flags of `compose follow`."""
        return ["--ssh-key", self.directory / "key", "--ssh-known-hosts", self.directory / "hosts"]

    def git(self, *args: Arg) -> str:
        key, hosts = self.directory / "key", self.directory / "hosts"
        ssh = {"GIT_SSH_COMMAND": f"ssh -i {key} -o UserKnownHostsFile={hosts}"}
        return run("git", *AUTHOR, "-C", self.directory / "work", *args, env=ssh).stdout.strip()

    def push(self, files: Mapping[str, str | None]) -> str:
        """Commit these files, of which `None` deletes one, and return the commit's id."""
        for name, text in files.items():
            path = self.directory / "work" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            if text is None:
                path.unlink()
            else:
                path.write_text(text)
        self.git("add", "--all")
        self.git("commit", "--message=Change")
        self.git("push", self.url, "main")
        return self.git("rev-parse", "HEAD")


@contextmanager
def git_server(directory: Path) -> Iterator[Repository]:
    repository = Repository(directory)
    run("git", "init", "--initial-branch=main", directory / "work")
    run("git", "init", "--initial-branch=main", "--bare", directory / "origin.git")
    for name in ("key", "host"):
        run("ssh-keygen", "-qN", "", "-t", "ed25519", "-f", directory / name)
    (directory / "hosts").write_text(
        f"[{GATEWAY}]:{SSH_PORT} {(directory / 'host.pub').read_text()}"
    )
    Path("/run/sshd").mkdir(exist_ok=True)
    options = [f"ListenAddress={GATEWAY}:{SSH_PORT}", "PidFile=none", "StrictModes=no"]
    options += [f"AuthorizedKeysFile={directory}/key.pub", f"HostKey={directory}/host"]
    with background("/usr/sbin/sshd", "-D", "-f", "/dev/null", *(f"-o{own}" for own in options)):
        wait_until("the Git server", lambda: [repository.git("ls-remote", repository.url)])
        yield repository
