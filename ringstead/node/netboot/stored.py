"""What the boot service keeps in the object store: its record, the DHCP leases, and the installer's files.

The files are in the container of the images, so one kind of download serves both. Nothing lists that container: an image
is deleted by the name in its record, and so is a build.
"""

from __future__ import annotations

import hmac
import json
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import BinaryIO, Final
from urllib.parse import quote

import trio

from proxy.store.model import NoSuchContainer, NoSuchObject, PutObjectRequest
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.policies.policy import Storage
from proxy.store.reads.object_reads import OpenObject
from proxy.store.store import ObjectStore
from ringstead.errors import RingsteadError
from ringstead.node.netboot.dhcp import Leases, merged
from ringstead.node.netboot.record import KEEP_S, Build, Netboot
from ringstead.node.registry import NETBOOT
from ringstead_common.cluster_keys import KeySet
from scheduler.metal.image.manifest import Manifest

IMAGES: Final = b"\x00images"
_LEASES: Final = ObjectName(RESERVED_ACCOUNT, b"\x00nodes", b"netboot-leases")
_PIECE_BYTES: Final = 1 << 20


def download_path(cluster_key: bytes, object_name: str) -> str:
    """Return the URL path at which each boot server gives out this object. The ticket in it is good for no other."""
    ticket = hmac.digest(cluster_key, f"ringstead boot download {object_name}".encode(), "sha256")
    return f"/objects/{ticket.hex()}/{quote(object_name, safe='')}"


def has_valid_ticket(keys: KeySet, object_name: str, path: bytes) -> bool:
    """Tell whether this is the object's `download_path` under a key that still counts."""
    return any(hmac.compare_digest(download_path(key, object_name).encode(), path) for key in keys.accepted)


class BootStore:
    """The boot service's record, leases and files in the object store. All methods raise StoreError and RingsteadError."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store

    def _now_s(self) -> float:
        return self._store.now_us() / 1e6

    async def read(self) -> Netboot:
        """Read the boot service's record from a majority."""
        stored = await self._store.records.read(NETBOOT)
        return Netboot.loads(stored.data)

    async def change(self, change: Callable[[Netboot], Netboot]) -> Netboot:
        """Store what `change` makes of the record. It is called again if another node was quicker."""

        def change_bytes(data: bytes | None) -> bytes:
            return change(Netboot.loads(data)).dumps()

        stored = await self._store.records.change(NETBOOT, change_bytes)
        return Netboot.loads(stored.data)

    async def add_leases(self, leases: Leases) -> Leases:
        """Merge these DHCP leases into the stored ones, and return the leases of all nodes."""

        def add(data: bytes | None) -> bytes:
            return json.dumps(merged(_leases_in(data), leases, self._now_s())).encode()

        stored = await self._store.records.change(_LEASES, add)
        return _leases_in(stored.data)

    async def open(self, object_name: str) -> OpenObject:
        """Open a file of an installer, or an image, for reading."""
        return await self._store.open_object(RESERVED_ACCOUNT, IMAGES, object_name.encode())

    async def save(self, manifest: Manifest, files: Mapping[str, BinaryIO], on_file: Callable[[str], None]) -> Netboot:
        """Store the files of a build, and then make it the installer. Also raises OSError."""
        build = Build(secrets.token_hex(8), manifest, self._now_s() + KEEP_S)
        await self.change(lambda record: replace(record, other_builds=(*record.other_builds, build)))
        await self._store.create_account(RESERVED_ACCOUNT, {})
        await self._store.create_container(RESERVED_ACCOUNT, IMAGES, {})
        policies = await self._store.policies.table_or_empty()
        request = PutObjectRequest(storage=Storage(policies.default), exempt=True)
        for name, file in files.items():
            on_file(name)
            target = build.object_name(name).encode()
            info = await self._store.put_object(RESERVED_ACCOUNT, IMAGES, target, _FileBody(file), request)
            expected = manifest.files[name]
            if (info.etag, info.size_bytes) != (expected.md5, expected.size_bytes):
                await self._delete(build)
                raise RingsteadError(f"{file.name} does not match its manifest; copy or build it again")
        return await self.change(lambda record: record.with_installer(build, self._now_s()))

    async def delete_expired(self, record: Netboot) -> None:
        """Delete the builds whose time is over. The record is confirmed first, so that no failed write names one."""
        expired = [each for each in record.other_builds if each.until_s < self._now_s()]
        if expired:
            confirmed = await self.change(lambda same: same)
            for build in expired:
                if build in confirmed.other_builds:
                    await self._delete(build)

    async def _delete(self, build: Build) -> None:
        """Delete a build's files, and then its entry in the record."""
        for name in build.manifest.files:
            with suppress(NoSuchObject, NoSuchContainer):
                await self._store.delete_object(RESERVED_ACCOUNT, IMAGES, build.object_name(name).encode())
        await self.change(lambda record: record.without_build(build.id))


def _leases_in(data: bytes | None) -> Leases:
    """Parse the stored record of the leases; None gives none."""
    stored = json.loads(data or b"{}")
    return {address: (until_s, mac) for address, (until_s, mac) in stored.items()}


class _FileBody:
    """A local file as the body of an upload."""

    length = None

    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    async def read(self) -> bytes:
        return await trio.to_thread.run_sync(self._file.read, _PIECE_BYTES)
