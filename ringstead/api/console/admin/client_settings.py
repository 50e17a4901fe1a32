"""Shell commands that set up aws, rclone and restic for one bucket. Pure; every value is quoted for the shell."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from shlex import join, quote
from typing import Final

CA_FILE: Final = "ringstead-ca.pem"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSettings:
    """What a client needs. With `private_ca`, the commands expect CA_FILE in the current folder."""

    endpoint: str
    region: str
    bucket: str
    user: str
    access_key: str
    secret_key: str = field(repr=False)
    writes: bool
    private_ca: bool

    def scripts(self) -> dict[str, str]:
        """The scripts by client. Each ends with a first command to run."""
        by_client = {"aws": self._aws(), "rclone": self._rclone(), "restic": self._restic()}
        return {client: "\n".join(lines) for client, lines in by_client.items()}

    def _exports(self, **more: str) -> list[str]:
        keys = {"AWS_ACCESS_KEY_ID": self.access_key, "AWS_SECRET_ACCESS_KEY": self.secret_key}
        return [
            f"export {name}={quote(value)}"
            for name, value in (keys | {"AWS_DEFAULT_REGION": self.region} | more).items()
        ]

    def _aws(self) -> list[str]:
        trust = [f'export AWS_CA_BUNDLE="$PWD/{CA_FILE}"'] if self.private_ca else []
        return [
            *self._exports(AWS_ENDPOINT_URL=self.endpoint),
            *trust,
            join(["aws", "s3", "ls", f"s3://{self.bucket}"]),
        ]

    def _rclone(self) -> list[str]:
        remote = "ringstead-" + re.sub(r"[^\w-]", "_", self.user)
        options = {
            "endpoint": self.endpoint,
            "region": self.region,
            "access_key_id": self.access_key,
            "secret_access_key": self.secret_key,
            "no_check_bucket": "true",  # else rclone tries to create the bucket before it writes
        }
        words = [
            f"rclone config create {remote} s3 provider=Other",
            *(f"{name}={quote(value)}" for name, value in options.items()),
        ]
        # rclone 1.60 fails to start while AWS_CA_BUNDLE is set.
        program = f"AWS_CA_BUNDLE= rclone --ca-cert {CA_FILE}" if self.private_ca else "rclone"
        return [" \\\n  ".join(words), f"{program} lsf {quote(f'{remote}:{self.bucket}')}"]

    def _restic(self) -> list[str]:
        program = f"restic --cacert {CA_FILE}" if self.private_ca else "restic"
        first = "init" if self.writes else "--no-lock snapshots"
        return [*self._exports(RESTIC_REPOSITORY=f"s3:{self.endpoint}/{self.bucket}"), f"{program} {first}"]
