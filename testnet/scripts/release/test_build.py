"""`cargo testnet release` with named binaries."""

import hashlib
import json
import sys

import pytest

from ..common import Failure, run
from ..deb import REPOSITORY
from .build import build_release
from .sandbox import FOREIGN, NATIVE
from .signing import throwaway_key
from .stub import stubs

pytestmark = pytest.mark.breadth


def test_signed_manifest_describes_every_file(tmp_path):
    output = tmp_path / "release"
    command = [sys.executable, "-Bm", "scripts.release", "--key", throwaway_key(tmp_path)]
    command += [f"--{name}={path}" for name, path in stubs("1.0.0-rc.1").items()]
    command += ["--output", output]
    run(*command, cwd=REPOSITORY / "testnet")
    assert run(*command, cwd=REPOSITORY / "testnet", check=False).returncode == 1

    run("minisign", "-VHm", "manifest.json", cwd=output)
    manifest = json.loads((output / "manifest.json").read_text())
    files = {entry["name"]: entry for entry in manifest.pop("files")}
    assert manifest == {"format": 1, "version": "1.0.0-rc.1", "commit": "0123abcd", "glibc": "2.34"}
    unlisted = {path.name for path in output.iterdir()} - files.keys()
    assert unlisted == {"manifest.json", "manifest.json.minisig", "minisign.pub"}
    for name, entry in files.items():
        data = (output / name).read_bytes()
        assert (entry["size"], entry["sha256"]) == (len(data), hashlib.sha256(data).hexdigest())
    for name in (NATIVE, FOREIGN):
        assert files[f"starling-1.0.0-rc.1-linux-{name}.tar.gz"]["architecture"] == name
        fields = "--showformat=${Architecture} ${Version} ${Depends}"
        shown = run("dpkg-deb", fields, "--show", output / f"starling_1.0.0-rc.1-1_{name}.deb")
        assert shown.stdout == f"{name} 1.0.0~rc.1-1 libc6 (>= 2.34)"


UNFIT = {
    "glibc": lambda data: data.replace(b"GLIBC_2.34", b"GLIBC_2.35"),
    "version": lambda data: data.replace(b"1.0.0", b"1.0.1"),
    "commit": lambda data: data.replace(b"0123abcd", b"0123abce"),
    "library": lambda data: data.replace(b"libc.so.6", b"libz.so.1"),
    "architecture": lambda _: stubs("1.0.0")[NATIVE].read_bytes(),
    "truncated": lambda data: data[:-5000],
}


@pytest.mark.parametrize("fault", UNFIT)
def test_unfit_binary_is_refused(tmp_path, fault):
    binaries, unfit = stubs("1.0.0"), tmp_path / "unfit"
    unfit.write_bytes(UNFIT[fault](binaries[FOREIGN].read_bytes()))
    with pytest.raises(Failure, match=str(unfit)):
        build_release(binaries | {FOREIGN: unfit}, tmp_path / "release", throwaway_key(tmp_path))
    assert not list(tmp_path.glob("release/*"))
