"""Creates a restic repository whose key is quick to derive.

`restic init` tunes scrypt to half a second, which every later command spends again. That would be
most of a backup test's CPU time. restic's design document describes the format.
"""

import hashlib
import json
import secrets
import subprocess
from base64 import b64encode
from pathlib import Path

from ..common import run

# It must be irreducible, and of degree 53.
POLYNOMIAL = "25b468838dcb75"


def create_repository(directory: Path, password: str) -> None:
    master = secrets.token_bytes(64)
    mac = {"k": master[32:48], "r": master[48:]}
    config = _json(version=2, id=secrets.token_hex(), chunker_polynomial=POLYNOMIAL)
    for name in ("data", "index", "keys", "locks", "snapshots"):
        (directory / name).mkdir(parents=True)
    _add_key(directory, password, _json(encrypt=master[:32], mac=mac))
    (directory / "config").write_bytes(_encrypt(master, config))
    run("sync", "--file-system", directory)


def replace_key(directory: Path, password: str) -> None:
    """Give a repository that `restic init` has created such a key."""
    restic = ["restic", "--no-cache", "--no-lock", f"--repo={directory}"]
    master = run(*restic, "cat", "masterkey", env={"RESTIC_PASSWORD": password}).stdout
    [slow] = (directory / "keys").iterdir()
    _add_key(directory, password, master.encode())
    slow.unlink()


def _add_key(directory: Path, password: str, master: bytes) -> None:
    salt = secrets.token_bytes(64)
    derived = hashlib.scrypt(password.encode(), salt=salt, n=2, r=1, p=1)
    key = _json(kdf="scrypt", N=2, r=1, p=1, salt=salt, data=_encrypt(derived, master))
    (directory / "keys" / hashlib.sha256(key).hexdigest()).write_bytes(key)


def _json(**fields: object) -> bytes:
    return json.dumps(fields, default=lambda value: b64encode(value).decode()).encode()


def _encrypt(key: bytes, text: bytes) -> bytes:
    """AES-256-CTR with Poly1305-AES."""
    nonce = secrets.token_bytes(16)
    encrypted = _openssl(text, f"enc -aes-256-ctr -K {key[:32].hex()} -iv {nonce.hex()}")
    mac_key = key[48:] + _openssl(nonce, f"enc -aes-128-ecb -nopad -K {key[32:48].hex()}")
    mac = _openssl(encrypted, f"mac -binary -macopt hexkey:{mac_key.hex()} POLY1305")
    return nonce + encrypted + mac


def _openssl(data: bytes, command: str) -> bytes:
    return subprocess.check_output(["openssl", *command.split()], input=data)
