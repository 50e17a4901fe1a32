"""The master keys of the controller's machine, which of them is in force, and whether it protects backups."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from proxy.store.backup_encryption import BackupEncryption
from proxy.store.cache import Cache
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.errors import ConfigError
from ringstead.settings.cluster_key import load_key_generations
from ringstead.settings.config import ControllerConfig, ProxyConfig
from ringstead.settings.master_key_file import derive_rows, load_file_keys
from ringstead_common.master_ids import master_id
from scheduler.drivers.replication import MasterKeyIds

FRESH_S: Final = 5.0
READ_S_MAX: Final = 3.0
"""A store that does not answer must not hold up the rest of the ring's upkeep."""
SETTING_S_MAX: Final = 0.5
"""Nor the answer that shows a server."""


class EncryptsBackups:
    """Tells whether new backups are encrypted, with their own key or like all objects; None if the store is too slow."""

    def __init__(self, objects: ObjectStore) -> None:
        self._objects = objects
        self._has_own_key = Cache[bool](time.monotonic, FRESH_S)

    async def __call__(self) -> bool | None:
        with suppress(StoreError), trio.move_on_after(SETTING_S_MAX):
            has_own_key = await self._has_own_key.get("", lambda _: BackupEncryption(self._objects).is_on())
            return has_own_key or await self._objects.keys.cluster_default.is_on()
        return None


class MasterKeyInForce:
    """Finds the master key that seals the keyring, or would seal a first one."""

    def __init__(self, config: ControllerConfig, objects: ObjectStore, proxy_config: Callable[[], ProxyConfig]) -> None:
        self._config = config
        self._objects = objects
        self._proxy_config = proxy_config
        self._sealing = Cache[bytes](time.monotonic, FRESH_S)

    async def __call__(self) -> MasterKeyIds:
        """Return the ids. What cannot be read becomes their `problem`."""
        try:
            rows, present = await trio.to_thread.run_sync(self._read_files)
        except ConfigError as error:
            return MasterKeyIds(problem=str(error))
        try:
            with trio.fail_after(READ_S_MAX):
                sealing = await self._sealing.get("", self._read_keyring)
        except StoreError as error:
            return MasterKeyIds(rows, problem=str(error))
        except trio.TooSlowError:
            return MasterKeyIds(rows, problem="the object store does not answer")
        if not sealing:
            return MasterKeyIds(rows, rows[present][-1])
        sealing_id = master_id(sealing)
        for row in rows:
            if sealing_id in row:
                return MasterKeyIds(rows, rows[present][row.index(sealing_id)])
        return MasterKeyIds(rows, problem=f"the controller's machine lacks master key {sealing_id}")

    def _read_files(self) -> tuple[tuple[tuple[str, ...], ...], int]:
        """Return the ids by generation of the cluster key, and the index of the present one. Raises ConfigError."""
        try:
            custom_file = self._proxy_config().master_key_file
        except ConfigError:  # a controller that is run by hand needs no proxy beside it
            custom_file = None
        key_file = self._config.cluster_key_file
        generations = load_key_generations(key_file)
        rows = derive_rows(generations, load_file_keys(key_file, custom_file))
        return tuple(tuple(map(master_id, row)) for row in rows), generations.all.index(generations.present)

    async def _read_keyring(self, _: str) -> bytes:
        """Return the master key that seals the keyring; empty if there is no keyring. Raises StoreError."""
        return (await self._objects.keys.stored(certain=True)).master_key
