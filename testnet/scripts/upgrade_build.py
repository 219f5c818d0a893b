"""Builds and caches the binary of an earlier commit."""

from pathlib import Path

from .common import Failure, cached, run

REPOSITORY = Path(__file__).resolve().parents[2]
BUILD_TIMEOUT = 2 * 3600


def resolve_commit(revision: str) -> str:
    verify = ["git", "rev-parse", "--verify", "--end-of-options", f"{revision}^{{commit}}"]
    result = run(*verify, cwd=REPOSITORY, check=False)
    if result.returncode != 0:
        raise Failure(
            f"cannot find commit {revision!r} ({result.stderr.strip()}); "
            "check the name, or run `git fetch --unshallow` in a shallow clone"
        )
    return result.stdout.strip()


def build_commit(commit: str) -> Path:
    """Return the binary of a full commit id. The dev profile builds fastest."""

    def build(binary: Path) -> None:
        archive, source = binary.with_name("source.tar"), binary.with_name("source")
        target = binary.with_name("target")
        source.mkdir()
        run("git", "archive", "--output", archive, commit, cwd=REPOSITORY)
        run("tar", "-xf", archive, "-C", source)
        cargo = ["cargo", "build", "--locked", "-p", "starling", "--bin", "starling"]
        env = {"STARLING_BUILD_COMMIT": commit[:8]}
        run(*cargo, "--target-dir", target, cwd=source, env=env, timeout=BUILD_TIMEOUT)
        (target / "debug/starling").rename(binary)

    return cached("starling", commit, build)
