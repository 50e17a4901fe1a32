"""Reading and deriving a machine's master keys. They are never stored on the devices.

The first is derived from the cluster key, so that encryption needs no setup. Later ones are lines of hexadecimal digits in
a file that only its owner may read, oldest first.

Each later generation of the cluster key derives one master key from each of those. So neither the old cluster key with the
file, nor the new cluster key without the file, opens the keyring after a rotation.

Hosts use this too, so it imports nothing of the object store. master_keys.py has the store's view.
"""

from __future__ import annotations

import hmac
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ringstead.errors import ConfigError
from ringstead.settings.cluster_key import load_key_generations
from ringstead.settings.key_generations import Generations
from ringstead_common.master_ids import master_id
from ringstead_common.text import plain_utf8

FILE_BYTES_MAX: Final = 1024**2
_KEY: Final = re.compile(r"[0-9A-Fa-f]{64}")


def master_key_path(cluster_key_file: Path, master_key_file: Path | None) -> Path:
    """Return the master key file that these two settings name."""
    return master_key_file or cluster_key_file.with_name("master.keys")


def masters_by_id(cluster_key_file: Path, master_key_file: Path | None = None) -> dict[str, bytes]:
    """Read all master keys of this machine, in the order of `derive_rows`. Raises ConfigError."""
    rows = derive_rows(load_key_generations(cluster_key_file), load_file_keys(cluster_key_file, master_key_file))
    return _by_id(rows)


def derived_masters_by_id(cluster_key_file: Path) -> dict[str, bytes]:
    """Read the master keys that need no master key file. Raises ConfigError."""
    return _by_id(derive_rows(load_key_generations(cluster_key_file), ()))


def _by_id(rows: Sequence[Sequence[bytes]]) -> dict[str, bytes]:
    return {master_id(key): key for row in rows for key in row}


def derive_rows(generations: Generations, file_keys: Sequence[bytes]) -> list[list[bytes]]:
    """Return a row for each generation, the oldest first. It has the key that needs no file, then one for each line."""
    roots = [hmac.digest(generations.first.key, b"ringstead first master key", "sha256"), *file_keys]
    later = [
        [hmac.digest(generation.key, b"ringstead master key" + root, "sha256") for root in roots]
        for generation in generations.all[1:]
    ]
    return [roots, *later]


def load_file_keys(cluster_key_file: Path, master_key_file: Path | None) -> list[bytes]:
    """Return the keys in the master key file. Only the default file may be missing or empty. Raises ConfigError."""
    path = master_key_path(cluster_key_file, master_key_file)
    keys = parse_master_keys(read_master_keys(path), path)
    if master_key_file and not keys:  # a volume that is not mounted must not make the cluster key the master key
        raise ConfigError(f"{path} holds no master key; copy it here, or run `ringstead key master add`")
    return keys


def read_master_keys(path: Path) -> str:
    """Return the file's text; empty if it is missing. Raises ConfigError, also if others may read it."""
    try:
        with path.open("rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            content = file.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from error
    if mode & 0o077:
        raise ConfigError(f"{path}: others may read it (mode {mode & 0o777:o}); chmod 600 it")
    if len(content) > FILE_BYTES_MAX:
        raise ConfigError(f"{path}: a master key file has at most {FILE_BYTES_MAX} bytes")
    return plain_utf8(content).decode("utf-8", "replace")


def parse_master_keys(text: str, path: Path) -> list[bytes]:
    """Return the keys in the text of the file `path`, one for each line that is no comment. Raises ConfigError."""
    keys = []
    for number, line in enumerate(text.splitlines(), 1):
        digits = line.partition("#")[0].strip()
        if _KEY.fullmatch(digits):
            keys.append(bytes.fromhex(digits))
        elif digits:
            raise ConfigError(f"{path}, line {number}: a master key is 64 hexadecimal digits")
    return keys
