"""install.sh, with releases of a stub."""

import fcntl
import hashlib
import os
import random
import shutil
import subprocess
from pathlib import Path

import pytest

from ..common import run
from .build import INSTALLER, build_release
from .sandbox import DPKG_STATUS, FOREIGN, LOCAL, NATIVE, PACKAGED, sandbox
from .signing import sign, throwaway_key
from .stub import stubs
from .web import HTTP, HTTPS, serve, trust

OLD, NEW = "1.0.0", "1.1.0"
# These are relative to the sandbox's working directory.
RELEASE = Path("the release")
SCRIPT = RELEASE / "install.sh"
MANIFEST = RELEASE / "manifest.json"
SIGNATURE = RELEASE / "manifest.json.minisig"
DEB = RELEASE / f"starling_{NEW}-1_{NATIVE}.deb"
ARCHIVE = RELEASE / f"starling-{NEW}-linux-{NATIVE}.tar.gz"
AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "dash")


@pytest.fixture(scope="module")
def releases(tmp_path_factory):
    directory = tmp_path_factory.mktemp("releases")
    key = throwaway_key(directory)
    for name in (OLD, NEW):
        build_release(stubs(name), directory / name, key)
    return directory


@pytest.fixture
def host(releases):
    with sandbox() as host:
        shutil.copytree(releases / NEW, RELEASE)
        yield host


def install(*arguments, shell=("dash", SCRIPT), **options):
    return run(*shell, *arguments, **options)


def refuse(host, *arguments, code=1, **options):
    before = host.state()
    result = install(*arguments, check=False, **options)
    print(result.stderr)
    assert (result.returncode, result.stdout) == (code, "")
    assert len(result.stderr.splitlines()) >= 2
    assert host.state() == before


def installed():
    programs = filter(Path.exists, (PACKAGED, LOCAL))
    return {program: run(program, "--version").stdout.split()[1] for program in programs}


def with_hash(path):
    return "--file", path, "--sha256", hashlib.sha256(path.read_bytes()).hexdigest()


@pytest.mark.parametrize(
    ("options", "program", "payload"),
    [
        ([], PACKAGED, DEB),
        pytest.param(["--prefix=/usr/local"], LOCAL, ARCHIVE, marks=pytest.mark.breadth),
    ],
    ids=["package", "archive"],
)
def test_failed_upgrades_change_nothing(host, releases, options, program, payload):
    install(releases / OLD, *options)
    data = payload.read_bytes()
    for damaged in (data[:-1], data * 2, data[:4] + bytes([data[4] ^ 1]) + data[5:]):
        payload.write_bytes(damaged)
        refuse(host, RELEASE)
    payload.unlink()
    refuse(host, RELEASE)
    payload.write_bytes(data)
    refuse(host, RELEASE, shell=(*AS_NOBODY, SCRIPT))
    refuse(host, RELEASE, env={"STUB_FAILS": "1"})
    for kibibytes in (0, 1500):
        host.limit_free_space(kibibytes)
        refuse(host, RELEASE)
    assert installed() == {program: OLD}

    host.limit_free_space(10_000)
    assert install(RELEASE).stderr == ""
    assert installed() == {program: NEW}


@pytest.mark.breadth
def test_release_for_other_hosts_is_refused(host, releases):
    text = MANIFEST.read_text()
    for old, new in [
        (f'"{NATIVE}"', '"riscv64"'),
        ('"2.34"', '"2.100"'),
        ('"format":1', '"format":10'),
    ]:
        MANIFEST.write_text(text.replace(old, new))
        sign(MANIFEST, releases / "minisign.key")
        refuse(host, RELEASE)


@pytest.mark.parametrize("absent", ["minisign", "openssl"])
def test_key_of_the_source_is_not_trusted(host, absent):
    public_key = RELEASE / "minisign.pub"
    public_key.unlink()
    sign(MANIFEST, throwaway_key(RELEASE))
    host.remove_program(absent)
    refuse(host, RELEASE)
    refuse(host, RELEASE, shell=("dash", INSTALLER))
    public_key.write_text(public_key.read_text(), encoding="utf-8-sig", newline="\r\n")
    for key in (public_key, public_key.read_text().split()[-1]):
        install(RELEASE, "--key", key)


def test_host_without_a_verifier_is_refused(host):
    host.remove_program("minisign")
    host.remove_program("openssl")
    refuse(host, RELEASE)


def mutations(rng, data, start):
    """Change a line from `start` on. Its last characters may be base64 padding, so they stay."""
    lines = data.splitlines(keepends=True)
    for number in range(start, len(lines)):
        at = sum(map(len, lines[:number])) + rng.randrange(max(1, len(lines[number]) - 4))
        other = bytes([rng.choice([byte for byte in b"Az09" if byte != data[at]])])
        yield data[:at] + other + data[at + 1 :]
        yield data[:at] + rng.choice([b"", data[at + 1 :]])


@pytest.mark.parametrize("absent", ["minisign", "openssl"])
def test_mutated_manifest_or_signature_is_refused(host, absent, seed, size):
    host.remove_program(absent)
    rng = random.Random(seed)
    # The signature's first line is an unsigned comment.
    for path, start in [(MANIFEST, 0), (SIGNATURE, 1)] * size:
        data = path.read_bytes()
        for mutated in (b"", data.decode().encode("utf-16"), *mutations(rng, data, start)):
            path.write_bytes(mutated)
            refuse(host, RELEASE)
        path.write_bytes(data)
    SIGNATURE.write_text(SIGNATURE.read_text(), newline="\r\n")
    install(RELEASE)


@pytest.mark.parametrize("absent", ["wget", "curl"])
def test_download_needs_https(host, absent):
    host.remove_program(absent)
    with serve(RELEASE.resolve()) as certificate:
        refuse(host, HTTPS)
        trust(certificate)
        refuse(host, HTTP, code=2)
        refuse(host, f"{HTTPS}/plain")
        refuse(host, f"{HTTPS}/missing")
        install(f"{HTTPS}/moved/", shell=("dash", "-s"), stdin=SCRIPT.read_text())
    assert installed() == {PACKAGED: NEW}


@pytest.mark.parametrize("kind", ["deb", "archive", "executable"])
def test_single_file(host, kind):
    path = {"deb": DEB, "archive": ARCHIVE, "executable": stubs(NEW)[NATIVE]}[kind]
    shell = ("dash", "-c", INSTALLER.read_text(), "sh")
    refuse(host, "--file", path, "--sha256", "0" * 64, shell=shell)
    refuse(host, *with_hash(path.with_name(path.name.replace(NATIVE, FOREIGN))), shell=shell)
    install(*with_hash(path), shell=shell)
    assert installed() == {PACKAGED if kind == "deb" else LOCAL: NEW}


@pytest.mark.breadth
def test_busybox_without_dpkg_or_temporary_directories(host):
    host.remove_program("minisign")
    DPKG_STATUS.write_text("")
    run("busybox", "--install", "-s", "/run")
    os.environ["PATH"] = "/run:" + os.environ["PATH"]
    script = 'for d in /tmp /var/tmp; do mount -t tmpfs -o ro tmpfs $d; done; exec sh "$@"'
    install(RELEASE, shell=("unshare", "-m", "sh", "-ec", script, "sh", SCRIPT))
    assert installed() == {LOCAL: NEW}


@pytest.mark.breadth
def test_own_prefix_needs_no_root(host):
    Path("my home").mkdir()
    os.chown("my home", 65534, 65534)
    install(RELEASE, "--prefix", "my home/.local", shell=(*AS_NOBODY, SCRIPT))
    run("my home/.local/bin/starling", "--version")
    assert os.listdir("my home") == [".local"]


@pytest.mark.breadth
def test_shadowing_copy_is_reported(host):
    install(*with_hash(stubs(OLD)[NATIVE]))
    assert str(LOCAL) in install(*with_hash(DEB)).stderr


@pytest.mark.breadth
def test_waits_for_another_package_manager(host):
    with DPKG_STATUS.with_name("lock-frontend").open("w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        installer = subprocess.Popen(["dash", SCRIPT, RELEASE], stderr=subprocess.PIPE)
        assert installer.stderr.readline()
    installer.communicate()
    assert (installer.returncode, installed()) == (0, {PACKAGED: NEW})


@pytest.mark.breadth
def test_wrong_usage(host):
    for arguments in ([], [RELEASE] * 2, [RELEASE, "--key"], [RELEASE, "--force"], ["--file", DEB]):
        refuse(host, *arguments, code=2)
