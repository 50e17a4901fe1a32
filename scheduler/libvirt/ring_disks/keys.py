"""Makes, opens and wraps anew the keys of one host's disks. It needs the host's own files, and no controller."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from dataclasses import replace

from scheduler.libvirt.master_keys import MasterKeys, WrappedKey, unwrap, with_known, wrap
from scheduler.libvirt.ring_disks.cipher import KEY_BYTES, SectorCipher
from scheduler.libvirt.ring_disks.layout import LayerKey, Layout


class DiskKeys:
    """The host's master keys, as far as it has read them. Coroutines raise Refused if a needed one is missing."""

    def __init__(
        self, load: Callable[[], Awaitable[MasterKeys]], random_bytes: Callable[[int], bytes] = secrets.token_bytes
    ) -> None:
        self._load = load
        self._random_bytes = random_bytes
        self._masters: MasterKeys = {}

    async def _having(self, master_id: str) -> MasterKeys:
        """Return the master keys. They are read again if that one is missing, so a new one needs no restart."""
        if master_id not in self._masters:
            self._masters = with_known(await self._load(), self._masters)
        return self._masters

    async def _unwrapped(self, key: WrappedKey) -> bytes:
        """Return a disk's key."""
        return unwrap(key, await self._having(key.master_id))

    async def new_key(self, master_id: str) -> WrappedKey:
        """Return a random key, wrapped by that master key."""
        return wrap(self._random_bytes(KEY_BYTES), master_id, await self._having(master_id))

    async def ciphers(self, layout: Layout) -> dict[int, SectorCipher]:
        """Return a cipher for each key of a layout, by `Layout.key_number`."""
        return {each.first_layer: SectorCipher(await self._unwrapped(each.key)) for each in layout.keys}

    async def wrapped_anew(self, layout: Layout, master_id: str) -> dict[LayerKey, LayerKey]:
        """Return each key of a layout, with the same key as that master key wraps it."""
        masters = await self._having(master_id)
        found = {}
        for each in layout.keys:
            key = await self._unwrapped(each.key)
            found[each] = replace(each, key=wrap(key, master_id, masters))
        return found


def needs_wrapping(layout: Layout, master_id: str) -> bool:
    """Tell whether another master key than this one has wrapped a key of the layout. Pure."""
    return bool(master_id) and any(each.key.master_id != master_id for each in layout.keys)
