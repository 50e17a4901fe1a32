"""The master keys as the object store uses them: they open the keyring of encrypted objects.

The master key file is read whenever the keyring has changed, so a rotation needs no restart. master_key_file.py says how
the keys are derived.

Invariant: no command removes a key from the file.
"""

from __future__ import annotations

import fcntl
import os
import secrets
from collections.abc import Sequence
from datetime import date
from typing import TYPE_CHECKING

from proxy.store.encryption.masters import Masters
from proxy.store.model import KeysUnavailable
from ringstead.errors import ConfigError
from ringstead.settings.cluster_key import load_key_generations, write_private
from ringstead.settings.config import DaemonsConfig, ProxyConfig
from ringstead.settings.followed_file import FollowedFile
from ringstead.settings.key_generations import Generations
from ringstead.settings.master_key_file import FILE_BYTES_MAX as FILE_BYTES_MAX
from ringstead.settings.master_key_file import (
    derive_rows,
    load_file_keys,
    master_key_path,
    parse_master_keys,
    read_master_keys,
)
from ringstead_common.master_ids import master_id

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore


def derive_masters(generations: Generations, file_keys: Sequence[bytes] = ()) -> Masters:
    """Return the master keys of a machine with these cluster keys, and these keys in its master key file."""
    return Masters(derive_rows(generations, file_keys), generations.all.index(generations.present))


class MasterKeyFile:
    """The master keys of this machine. Raises ConfigError if there is no cluster key."""

    def __init__(self, config: ProxyConfig | DaemonsConfig) -> None:
        self.path = master_key_path(config.cluster_key_file, config.master_key_file)
        self._custom_file = config.master_key_file
        self._cluster_key_file = config.cluster_key_file
        self._generations = FollowedFile(config.cluster_key_file, lambda: load_key_generations(config.cluster_key_file))

    def load(self) -> Masters:
        """Return all of them, the newest last. Raises KeysUnavailable."""
        try:
            keys = load_file_keys(self._cluster_key_file, self._custom_file)
        except ConfigError as error:
            raise KeysUnavailable(str(error)) from error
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
            text = read_master_keys(self.path)
            parse_master_keys(text, self.path)
            write_private(path, f"{text.rstrip()}\n{key.hex()}  # {master_id(key)}, added {today}\n".lstrip())
            if os.geteuid() == 0:  # under sudo the services must still be able to read it
                owner = self._cluster_key_file.stat()
                os.chown(path, owner.st_uid, owner.st_gid)
        except ConfigError as error:
            raise KeysUnavailable(str(error)) from error
        finally:
            os.close(folder)
        return master_id(key)


async def renew_keyring(store: ObjectStore) -> None:
    """Give every key a secret that no earlier generation of the cluster key reveals. See `KeyService.renew`."""
    await store.keys.renew()
