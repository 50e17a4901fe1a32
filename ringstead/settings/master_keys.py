"""Master keys: what opens the keyring of encrypted objects. They are never stored on the devices.

The first is derived from the cluster key, so that encryption needs no setup. Later ones are lines of hexadecimal digits in
a file that only its owner may read, oldest first. The file is read whenever the keyring has changed, so a rotation needs no
restart.

Each later generation of the cluster key derives one master key from each of those. So neither the old cluster key with the
file, nor the new cluster key without the file, opens the keyring after a rotation.

Invariant: no command removes a key from the file.
"""

from __future__ import annotations

import fcntl
import hmac
import os
import re
import secrets
from collections.abc import Sequence
from datetime import date
from typing import TYPE_CHECKING, Final

from proxy.store.encryption.keyring import master_id
from proxy.store.encryption.masters import Masters
from proxy.store.model import KeysUnavailable
from ringstead.settings.cluster_key import load_key_generations, write_private
from ringstead.settings.config import DaemonsConfig, ProxyConfig
from ringstead.settings.followed_file import FollowedFile
from ringstead.settings.key_generations import Generations
from ringstead_common.text import plain_utf8

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore

FILE_BYTES_MAX: Final = 1024**2
_KEY: Final = re.compile(r"[0-9A-Fa-f]{64}")


def derive_masters(generations: Generations, file_keys: Sequence[bytes] = ()) -> Masters:
    """Return the master keys of a machine with these cluster keys, and these keys in its master key file."""
    roots = [hmac.digest(generations.first.key, b"ringstead first master key", "sha256"), *file_keys]
    later = [
        [hmac.digest(generation.key, b"ringstead master key" + root, "sha256") for root in roots]
        for generation in generations.all[1:]
    ]
    return Masters([roots, *later], generations.all.index(generations.present))


class MasterKeyFile:
    """The master keys of this machine. Raises ConfigError if there is no cluster key."""

    def __init__(self, config: ProxyConfig | DaemonsConfig) -> None:
        self.path = config.master_key_file or config.cluster_key_file.with_name("master.keys")
        self._required = config.master_key_file is not None
        self._cluster_key_file = config.cluster_key_file
        self._generations = FollowedFile(config.cluster_key_file, lambda: load_key_generations(config.cluster_key_file))

    def load(self) -> Masters:
        """Return all of them, the newest last. Raises KeysUnavailable."""
        keys = self._parse(self._read())
        if self._required and not keys:  # a volume that is not mounted must not make the cluster key the master key
            raise KeysUnavailable(f"{self.path} holds no master key; copy it here, or run `ringstead key master add`")
        return derive_masters(self._generations(), keys)

    def source_of(self, master_key: bytes) -> str:
        """Say where one of the keys comes from. Raises KeysUnavailable."""
        index, column = self.load().place_of(master_key)
        if not index:
            return str(self.path) if column else "cluster key"
        generation = f"cluster key {self._generations().all[index].id}"
        return f"{self.path} and {generation}" if column else generation

    def add(self, today: date) -> str:
        """Add a random key, durably; -> its id. Raises KeysUnavailable, OSError."""
        key = secrets.token_bytes(32)
        path = self.path.resolve()
        folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(folder, fcntl.LOCK_EX)
            text = self._read()
            self._parse(text)
            write_private(path, f"{text.rstrip()}\n{key.hex()}  # {master_id(key)}, added {today}\n".lstrip())
            if os.geteuid() == 0:  # under sudo the services must still be able to read it
                owner = self._cluster_key_file.stat()
                os.chown(path, owner.st_uid, owner.st_gid)
        finally:
            os.close(folder)
        return master_id(key)

    def _read(self) -> str:
        """Return the file's text; empty if it is missing. Raises KeysUnavailable, also if others may read it."""
        try:
            with self.path.open("rb") as file:
                mode = os.fstat(file.fileno()).st_mode
                content = file.read(FILE_BYTES_MAX + 1)
        except FileNotFoundError:
            return ""
        except OSError as error:
            raise KeysUnavailable(f"{self.path}: {error.strerror}") from error
        if mode & 0o077:
            raise KeysUnavailable(f"{self.path}: others may read it (mode {mode & 0o777:o}); chmod 600 it")
        if len(content) > FILE_BYTES_MAX:
            raise KeysUnavailable(f"{self.path}: a master key file has at most {FILE_BYTES_MAX} bytes")
        return plain_utf8(content).decode("utf-8", "replace")

    def _parse(self, text: str) -> list[bytes]:
        """Return the keys in the file's text, one for each line that is no comment. Raises KeysUnavailable."""
        keys = []
        for number, line in enumerate(text.splitlines(), 1):
            digits = line.partition("#")[0].strip()
            if _KEY.fullmatch(digits):
                keys.append(bytes.fromhex(digits))
            elif digits:
                raise KeysUnavailable(f"{self.path}, line {number}: a master key is 64 hexadecimal digits")
        return keys


async def renew_keyring(store: ObjectStore) -> None:
    """Give every key a secret that no earlier generation of the cluster key reveals. See `KeyService.renew`."""
    await store.keys.renew()
