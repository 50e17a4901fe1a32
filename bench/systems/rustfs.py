"""RustFS, where `rustfs` is on the path: one server over four drives (folders), as MinIO is set up.

Parity and durability are its defaults. The console and update checks are off, and so is the check that each drive is a
disk of its own.

Source: docs.rustfs.com/reference/environment-variables, the crate rustfs-config, and RustFS's docker-compose-simple.yml.
This setup has not been run against a real RustFS yet. If it does not start or answers wrongly, the report says so.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

from bench.systems.base import S3Access, System, program
from bench.systems.minio import ACCESS_KEY, DRIVES, SECRET_KEY


class Rustfs(System):
    """RustFS."""

    name = "rustfs"
    answers_when = "a write quorum of 4 drives has its part, with RustFS's default parity and durability"

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self._program = program("rustfs")

    @property
    def version(self) -> str:
        """As it says."""
        said = subprocess.run([self._program, "--version"], capture_output=True, text=True, check=False).stdout
        return said.partition("\n")[0].removeprefix("rustfs").strip()

    def start(self) -> None:
        """See System."""
        for number in range(1, DRIVES + 1):
            (self.folder / f"drive{number}").mkdir(exist_ok=True)
        environment = {
            "RUSTFS_VOLUMES": f"{self.folder.resolve()}/drive{{1...{DRIVES}}}",
            "RUSTFS_ADDRESS": f"127.0.0.1:{self.port}",
            "RUSTFS_ACCESS_KEY": ACCESS_KEY,
            "RUSTFS_SECRET_KEY": SECRET_KEY,
            "RUSTFS_CONSOLE_ENABLE": "false",
            "RUSTFS_CHECK_UPDATE": "false",
            "RUSTFS_UNSAFE_BYPASS_DISK_CHECK": "true",
        }
        self.spawn([self._program], "rustfs", environment)
        self.wait_http("/health/ready")
        self.s3 = S3Access(ACCESS_KEY, SECRET_KEY)
