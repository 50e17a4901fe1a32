"""The cases on one server with much data. Each finds the server as the one before has left it."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path
from typing import Final

from bench.backups.cloud import Cloud, Cost
from bench.backups.raw_disk import MIB, SMALL_CONTENT, SMALL_FILE, RawDisk
from bench.backups.restic import Restic
from bench.disks.upkeep import Figure
from bench.measure import say
from bench.systems.base import SystemFailed, wait_s

SERVER: Final = "large"
WRITE_COUNT: Final = 1000
READY: Final = "GUEST READY"
"""The demo guest's last line before its prompt."""
BOOT_S_MAX: Final = 300.0
REPORT_S: Final = 8.0
"""Until the controller shows what a disk has fetched."""
_SPARE_BYTES: Final = 1024 * MIB


class LargeServer:
    """A server whose root disk on the ring equals a raw disk. Its files have `data_bytes`, and later twice as many."""

    def __init__(self, cloud: Cloud, image: Path, data_bytes: int) -> None:
        say(f"making a disk with {data_bytes // MIB:,} MiB of files")
        self._cloud = cloud
        self._data_bytes = data_bytes
        self._raw = RawDisk(cloud.folder / "disk.raw", image, 2 * data_bytes + _SPARE_BYTES)
        self._backup_count = 0
        self._has_restic_backup = False
        cloud.add_server(SERVER, self._raw.size_bytes)
        self._fill_to(data_bytes)

    def _fill_to(self, files_bytes: int) -> None:
        self._raw.fill_to(files_bytes)
        self._cloud.write(SERVER, self._raw.changes())

    @cached_property
    def _restic(self) -> Restic:
        return Restic(self._cloud)

    @property
    def _last_backup(self) -> str:
        return f"large-{self._backup_count}"

    def _back_up(self) -> Cost:
        self._backup_count += 1
        return self._cloud.timed_task(f"backup create {SERVER} --name {self._last_backup}")

    def rates(self) -> Iterator[Figure]:
        """Time a first backup, and a whole restore to one host's storage and to the ring, beside restic's."""
        cloud = self._cloud
        say("restic backs up the raw disk, and restores it")
        restic_backup = self._restic.back_up(self._raw.path)
        restic_restore = self._restic.restore()
        self._has_restic_backup = True
        yield from self._rate(f"first backup, {self._restic.version}", restic_backup)
        yield from self._rate(f"restore, {self._restic.version}", restic_restore)
        say("backing up the disk on the ring")
        before_bytes = cloud.stored_bytes()
        yield from self._rate("first backup, ring", self._back_up(), restic_backup)
        share = (cloud.stored_bytes() - before_bytes) / self._restic.stored_bytes()
        yield Figure("first backup, stored", share, "times what restic stores")
        local = next(each for each in cloud.json("volume storage list") if not each["shared"])
        cloud(f"volume type create local --sr {local['id']}")
        for storage in ("local", "ring"):
            say(f"restoring to {storage} storage")
            cost = cloud.timed_task(f"backup restore {self._last_backup} --new-volume {storage} --type {storage}")
            yield from self._rate(f"restore, {storage}", cost, restic_restore)
            cloud(f"volume delete {storage} --wait")

    def _rate(self, title: str, cost: Cost, restic: Cost | None = None) -> Iterator[Figure]:
        data_mib = self._raw.files_bytes / MIB
        yield Figure(title, data_mib / cost.wall_s, f"MiB/s, with {cost.cpu_s:.1f} CPU s")
        if restic is not None:
            yield Figure(title, restic.wall_s / cost.wall_s, "times restic's rate", at_least=1.0)

    def scattered(self) -> Iterator[Figure]:
        """Count what a backup stores after small writes; and again with the disk service killed after half of them."""
        cloud = self._cloud
        if not self._backup_count:
            self._back_up()
        for kills in (False, True):
            title = f"after {WRITE_COUNT:,} writes of 4 KiB{' and a killed disk service' if kills else ''}"
            say(title)
            writes = self._raw.scatter(WRITE_COUNT)
            cloud.write(SERVER, writes[: WRITE_COUNT // 2])
            if kills:
                cloud.kill_disk_service(SERVER)
            cloud.write(SERVER, writes[WRITE_COUNT // 2 :])
            before_bytes = cloud.stored_bytes()
            cost = self._back_up()
            yield Figure(f"{title}, stored", (cloud.stored_bytes() - before_bytes) / MIB, "MiB", at_most=300)
            read_bytes = cloud.json(f"backup show {self._last_backup}")["read_bytes"]
            yield Figure(f"{title}, read", read_bytes / MIB, f"MiB, in {cost.wall_s:.1f} s")
            if self._has_restic_backup and not kills:
                before_bytes = self._restic.stored_bytes()
                cost = self._restic.back_up(self._raw.path)
                added_mib = (self._restic.stored_bytes() - before_bytes) / MIB
                yield Figure(f"{title}, stored by restic", added_mib, f"MiB, in {cost.wall_s:.1f} s")

    @cached_property
    def _doubled_backup(self) -> str:
        """The name of a backup of the server with twice its first data. The server and the raw disk make room for it."""
        say(f"adding files up to {2 * self._data_bytes // MIB:,} MiB, and backing them up")
        if self._has_restic_backup:
            self._restic.empty()
        self._fill_to(2 * self._data_bytes)
        self._raw.path.unlink()
        self._back_up()
        self._cloud(f"server delete {SERVER} --wait")
        return self._last_backup

    def start_now(self) -> Iterator[Figure]:
        """Boot the backup with the background fetch paused, and count what it has fetched when its guest is ready."""
        cloud, backup = self._cloud, self._doubled_backup
        say("starting a server from that backup")
        cloud("volume ring set --pause-fetch")
        began_s = time.monotonic()
        cloud(f"backup restore {backup} --new-server started --start-now --wait")
        while READY not in cloud("server log started"):
            if time.monotonic() > began_s + BOOT_S_MAX:
                raise SystemFailed(f"the guest has not booted in {BOOT_S_MAX:.0f} s")
            wait_s(1.0)
        yield Figure("from `backup restore --start-now` to the guest's prompt", time.monotonic() - began_s, "s")
        wait_s(REPORT_S)
        disks = cloud.json("server show started")["disk_safety"]
        fetched_bytes = sum(disk["fetch"]["fetched_bytes"] for disk in disks if disk["fetch"])
        if not fetched_bytes:
            raise SystemFailed("the started server reports no fetch")
        title = f"fetched at the prompt, of {self._raw.files_bytes // MIB:,} MiB"
        yield Figure(title, 100 * fetched_bytes / self._raw.files_bytes, f"%; {fetched_bytes / MIB:.0f} MiB", at_most=5)
        cloud("server delete started --wait")
        cloud("volume ring set --resume-fetch")

    def one_file(self, reader_image: Path) -> Iterator[Figure]:
        """Fetch the small file from the backup, through a file reader that has to start first."""
        cloud, backup = self._cloud, self._doubled_backup
        say("fetching one file from that backup")
        cloud(f"backup files-image --file {reader_image}")
        target = cloud.folder / "fetched"
        began_s = time.monotonic()
        fetched_bytes = cloud.json(f"backup get {backup} {SMALL_FILE} {target}")["fetched_bytes"]
        took_s = time.monotonic() - began_s
        if target.read_bytes() != SMALL_CONTENT:
            raise SystemFailed("`backup get` has saved another content")
        yield Figure("fetched for one small file", fetched_bytes / MIB, f"MiB, in {took_s:.0f} s", at_most=100)
