"""The agent's own session with a Ceph pool, through librados and librbd, which QEMU uses too.

The `rados` program cannot compare and swap, and Ceph's Python bindings exist only for the system's Python. So this calls the
libraries' stable C interface with ctypes. All structures stay opaque.

Methods block, and may be called from several threads. They raise CephError.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import byref, c_bool, c_char_p, c_int, c_size_t, c_uint64, c_void_p
from functools import cache
from typing import Any, Final

from scheduler.drivers.hypervisor import NextSr, Refused
from scheduler.drivers.storage import StorageSpec

FEATURES: Final = 1 | 4 | 8 | 16 | 32
"""Layering, exclusive lock, object map, fast diff and deep flatten: Ceph's own default."""
BLOCKLIST_S: Final = 365 * 86400
_OPTIONS: Final = {
    "auth_client_required": "cephx",
    "keyring": "/dev/null",
    "client_mount_timeout": "8",
    "rados_mon_op_timeout": "8",
    "rados_osd_op_timeout": "30",
    "rbd_blocklist_on_break_lock": "false",  # it would expire in an hour, and Ceph 16 fails with a longer time
    "rbd_cache": "false",
    "ms_async_op_threads": "1",
    "log_file": "",
    "admin_socket": "",
}
_FULL_TRY: Final = 64
"""An operation with this flag fails on a full pool instead of waiting, and succeeds if it needs no more space."""
_OWNERS_MAX: Final = 16
_HINTS: Final = {
    errno.ETIMEDOUT: "no answer in time",
    errno.EACCES: "the user or the key is wrong",
    errno.EPERM: "not permitted; the user needs `profile rbd` for mon and osd, and the right key",
}


class CephError(NextSr):
    """`number` is an errno."""

    def __init__(self, doing: str, number: int, reason: str = "") -> None:
        super().__init__(f"Ceph cannot {doing}: {reason or _HINTS.get(number) or os.strerror(number)}")
        self.number = number


@cache
def _libraries() -> tuple[ctypes.CDLL, ctypes.CDLL]:
    try:
        rados, rbd = ctypes.CDLL("librados.so.2"), ctypes.CDLL("librbd.so.1")
    except OSError as error:
        raise Refused("librbd is missing; install qemu-block-extra") from error
    rados.rados_create_write_op.restype = c_void_p
    rados.rados_get_last_version.restype = c_uint64
    return rados, rbd


def _checked(result: int, doing: str, *accepted: int) -> int:
    if result < 0 and -result not in accepted:
        raise CephError(doing, -result)
    return result


class Pool:
    """A session with a Ceph pool, which connects when it is first used. No configuration file is read."""

    def __init__(self, spec: StorageSpec) -> None:
        self._spec = spec
        self._cluster: c_void_p | None = None
        self._lock = threading.Lock()
        self._users = 0
        self._is_closing = False

    def close(self) -> None:
        """Disconnect, as soon as no call is under way."""
        with self._lock:
            self._is_closing = True
            self._close_if_unused()

    def _close_if_unused(self) -> None:
        if self._is_closing and not self._users:
            if self._cluster is not None:
                _libraries()[0].rados_shutdown(self._cluster)
            self._cluster = None
            self._is_closing = False

    def _connect(self) -> c_void_p:
        rados, spec, cluster = _libraries()[0], self._spec, c_void_p()
        _checked(rados.rados_create(byref(cluster), spec.user.encode()), "start its client")
        try:
            for name, value in {**_OPTIONS, "mon_host": ",".join(spec.addresses), "key": spec.secret}.items():
                _checked(rados.rados_conf_set(cluster, name.encode(), value.encode()), f"set {name}", errno.ENOENT)
            if (result := rados.rados_connect(cluster)) < 0:  # after a wrong key, librados keeps trying
                reason = "no monitor answers, or the user or the key is wrong" if result == -errno.ETIMEDOUT else ""
                raise CephError(f"log in at {', '.join(spec.addresses)} as client.{spec.user}", -result, reason)
        except CephError:
            rados.rados_shutdown(cluster)
            raise
        return cluster

    @contextmanager
    def _context(self) -> Iterator[c_void_p]:
        """Each call has its own, because it remembers the version of the last object read."""
        rados, context, pool = _libraries()[0], c_void_p(), self._spec.ceph_pool
        with self._lock:
            self._cluster = self._cluster or self._connect()
            self._users += 1
        try:
            _checked(rados.rados_ioctx_create(self._cluster, pool.encode(), byref(context)), f"open the pool {pool}")
            try:
                yield context
            finally:
                rados.rados_ioctx_destroy(context)
        except CephError as error:
            self._is_closing |= error.number == errno.ESHUTDOWN  # blocklisted: only a new session is let in again
            raise
        finally:
            with self._lock:
                self._users -= 1
                self._close_if_unused()

    # --------------------------------------------------------------------------------------------------------- objects

    def read(self, name: str) -> tuple[bytes, int] | None:
        """An object and its version; None if there is none."""
        rados, size = _libraries()[0], 64 << 10
        with self._context() as context:
            while True:
                buffer = ctypes.create_string_buffer(size)
                result = rados.rados_read(context, name.encode(), buffer, c_size_t(size), c_uint64(0))
                if _checked(result, f"read {name}", errno.ENOENT) < 0:
                    return None
                if result < size:
                    return buffer.raw[:result], rados.rados_get_last_version(context)
                size *= 8

    def swap(self, name: str, data: bytes, version: int | None) -> bool:
        """Write an object if it has that version, or with None if it is missing. False otherwise."""
        rados = _libraries()[0]
        with self._context() as context:
            operation = c_void_p(rados.rados_create_write_op())
            try:
                if version is None:
                    rados.rados_write_op_create(operation, 1, None)
                else:
                    rados.rados_write_op_assert_version(operation, c_uint64(version))
                rados.rados_write_op_write_full(operation, data, c_size_t(len(data)))
                result = rados.rados_write_op_operate(operation, context, name.encode(), None, _FULL_TRY)
            finally:
                rados.rados_release_write_op(operation)
        return _checked(result, f"write {name}", errno.EEXIST, errno.ERANGE, errno.EOVERFLOW) >= 0

    def _ask_monitor(self, doing: str, **command: Any) -> bytes:
        rados, answer, length = _libraries()[0], c_void_p(), c_size_t()
        words = (c_char_p * 1)(json.dumps(command).encode())
        with self._context():
            result = rados.rados_mon_command(
                self._cluster, words, c_size_t(1), None, c_size_t(0), byref(answer), byref(length), None, None
            )
        text = ctypes.string_at(answer, length.value) if answer else b""
        rados.rados_buffer_free(answer)
        _checked(result, doing)
        return text

    def space(self) -> tuple[int, int]:
        """The bytes that the pool stores, and how many more it can. Both are 0 until a manager has counted them."""
        answer = self._ask_monitor("tell its free space", prefix="df", detail="detail", format="json")
        pools: list[dict[str, Any]] = json.loads(answer).get("pools", [])
        stats: dict[str, int] = next((each["stats"] for each in pools if each["name"] == self._spec.ceph_pool), {})
        stored, free = stats.get("stored", 0), stats.get("max_avail", 0)
        return stored, max(0, min(free, stats["quota_bytes"] - stored)) if stats.get("quota_bytes") else free

    # ---------------------------------------------------------------------------------------------------------- images

    @contextmanager
    def _opened(self, image: str, *, read_only: bool = False) -> Iterator[c_void_p]:
        rbd, handle = _libraries()[1], c_void_p()
        with self._context() as context:
            opening = rbd.rbd_open_read_only if read_only else rbd.rbd_open
            _checked(opening(context, image.encode(), byref(handle), None), f"open the image {image}")
            try:
                yield handle
            finally:
                rbd.rbd_close(handle)

    def images(self) -> list[str]:
        size = c_size_t(4096)
        with self._context() as context:
            while True:
                names = ctypes.create_string_buffer(size.value)
                result = _libraries()[1].rbd_list(context, names, byref(size))
                if _checked(result, "list images", errno.ERANGE) >= 0:
                    return [os.fsdecode(name) for name in names.raw[:result].split(b"\0") if name]

    def size_of(self, image: str) -> int:
        """Return an image's size in bytes. This writes nothing to the image, not even a watch."""
        size = c_uint64()
        with self._opened(image, read_only=True) as handle:
            _checked(_libraries()[1].rbd_get_size(handle, byref(size)), f"read the size of {image}")
        return size.value

    def create(self, image: str, size_bytes: int) -> None:
        """Create an RBD image, with objects of the default size."""
        with self._context() as context:
            arguments = (image.encode(), c_uint64(size_bytes), c_uint64(FEATURES), byref(c_int(0)))
            _checked(_libraries()[1].rbd_create2(context, *arguments), f"create the image {image}")

    def resize(self, image: str, size_bytes: int, *, shrinks: bool = False) -> None:
        """Change an image's size. Snapshots keep their size and content."""
        with self._opened(image) as handle:
            result = _libraries()[1].rbd_resize2(handle, c_uint64(size_bytes), c_bool(shrinks), _NO_PROGRESS, None)
            _checked(result, f"resize the image {image}")

    def remove(self, image: str) -> None:
        """Remove an image.

        A missing image is no error. Fails with ENOTEMPTY while it has snapshots, and EBUSY while it is open.
        """
        with self._context() as context:
            _checked(_libraries()[1].rbd_remove(context, image.encode()), f"remove the image {image}", errno.ENOENT)

    def snapshot(self, image: str, name: str) -> None:
        """Take an RBD snapshot of the image.

        If a QEMU has the image's lock, librbd has that one take the snapshot, after the writes under way.
        """
        with self._opened(image) as handle:
            _checked(_libraries()[1].rbd_snap_create(handle, name.encode()), f"take a snapshot of {image}")

    def remove_snapshot(self, image: str, name: str) -> None:
        """Remove an image's snapshot. Fails with ENOENT if it is gone."""
        with self._opened(image) as handle:
            _checked(_libraries()[1].rbd_snap_remove(handle, name.encode()), f"remove a snapshot of {image}")

    def break_lock(self, image: str) -> None:
        """Blocklist the client that has the image's lock. Ceph then refuses its writes, also those already sent."""
        rbd, mode = _libraries()[1], c_int()
        owners, count = (c_char_p * _OWNERS_MAX)(), c_size_t(_OWNERS_MAX)
        with self._opened(image) as handle:
            result = rbd.rbd_lock_get_owners(handle, byref(mode), owners, byref(count))
            if _checked(result, f"tell who has locked {image}", errno.ENOENT) < 0:
                return
            names = [name for name in owners[: count.value] if name]
            rbd.rbd_lock_get_owners_cleanup(owners, count)
            for name in names:
                blocklisting = {"blocklistop": "add", "addr": name.decode(), "expire": float(BLOCKLIST_S)}
                self._ask_monitor("blocklist a client", prefix="osd blocklist", **blocklisting)
                _checked(_libraries()[0].rados_wait_for_latest_osdmap(self._cluster), "fetch its map")
                _checked(rbd.rbd_lock_break(handle, mode, name), f"break the lock of {image}", errno.ENOENT)


_NO_PROGRESS: Final = ctypes.CFUNCTYPE(c_int, c_uint64, c_uint64, c_void_p)(lambda *_: 0)
