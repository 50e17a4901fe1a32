"""restic with its defaults, on a bucket of the cluster."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from bench.backups.cloud import Cloud, Cost
from bench.backups.raw_disk import run
from bench.systems.base import program


class Restic:
    """A new repository. Methods raise SystemFailed."""

    def __init__(self, cloud: Cloud) -> None:
        access = cloud.system.s3
        assert access is not None
        self._cloud = cloud
        self._program = program("restic")
        self._environment = {
            "RESTIC_REPOSITORY": f"s3:http://127.0.0.1:{cloud.system.port}/restic",
            "RESTIC_PASSWORD": "bench",
            "RESTIC_CACHE_DIR": str(cloud.folder / "restic-cache"),
            "AWS_ACCESS_KEY_ID": access.access_key,
            "AWS_SECRET_ACCESS_KEY": access.secret_key,
        }
        self.version = " ".join(run(self._program, "version").split()[:2])
        run(self._program, "init", **self._environment)

    def back_up(self, file: Path) -> Cost:
        return self._cloud.timed(self._program, "backup", "--quiet", file, **self._environment)

    def restore(self) -> Cost:
        """Restore the last backup to a file beside the cluster, and delete that."""
        target = self._cloud.folder / "restic-restored"
        cost = self._cloud.timed(self._program, "restore", "latest", "--target", target, **self._environment)
        shutil.rmtree(target)
        return cost

    def empty(self) -> None:
        """Delete all backups, and free their space."""
        snapshots = json.loads(run(self._program, "snapshots", "--json", **self._environment))
        run(self._program, "forget", "--prune", *(each["id"] for each in snapshots), **self._environment)

    def stored_bytes(self) -> int:
        """Return the size of the repository's data, as it is stored."""
        text = run(self._program, "stats", "--mode", "raw-data", "--json", **self._environment)
        return int(json.loads(text)["total_size"])
