"""The first user's access key and password in `credentials.env`, and their renewal after a rotation.

They are kept apart from other keys and passwords, so that expiring those leaves the operator's own tools working.

Invariant: new secrets are in a file before the store has them. So a renewal that crashes is finished by the next one.
"""

from __future__ import annotations

import fcntl
import os
import secrets
from pathlib import Path
from typing import Final

from proxy.identity.identity import Identity
from proxy.identity.key_marks import is_old_salt
from proxy.identity.users import UserRecord
from ringstead.errors import RingsteadError
from ringstead.one_machine.layout import DataDirectory
from ringstead.one_machine.up import FIRST_PROJECT, FIRST_USER, parse_exports, render_exports
from ringstead.settings.cluster_key import write_private

OWNER: Final = f"{FIRST_PROJECT}:{FIRST_USER}"
_NOTE: Final = "credentials.env"
"""By it, nodes without the file know a renewed key."""
_ACCESS_KEY: Final = "AWS_ACCESS_KEY_ID"
_SECRET_KEY: Final = "AWS_SECRET_ACCESS_KEY"
_PASSWORD: Final = "ST_KEY"


class CredentialsFile:
    """The file of this machine, which may have none. Methods raise OSError, IdentityError and StoreError."""

    def __init__(self, identity: Identity, directory: DataDirectory, generation_id: str) -> None:
        self._identity = identity
        self._directory = directory
        self.path = directory.credentials_file
        self._pending = self.path.with_name(f".{self.path.name}.{generation_id}.new")
        """What a renewal under an earlier generation has left is as old as the file, and must not be used."""

    def exists(self) -> bool:
        """Whether this machine has the file, with the first user's credentials in it."""
        return bool(_read(self.path))

    def access_keys(self, record: UserRecord) -> list[str]:
        """Return those of a user's access keys that were made for the file."""
        if record.user.full_name != OWNER:
            return []
        in_file = _read(self.path).get(_ACCESS_KEY)
        found = []
        for key in map(record.access_key, record.user.access_keys):
            is_first = key.created_us == record.user.created_us
            is_unlimited = key.limits is None and not key.project
            if is_unlimited and (is_first or key.note == _NOTE or key.access_key == in_file):
                found.append(key.access_key)
        return found

    async def has_password(self, record: UserRecord) -> bool:
        """Whether a user's password is the file's, or has been expired. Without the file, the first user's counts."""
        if record.user.full_name != OWNER:
            return False
        values = _read(self.path)
        if not values or not record.password_hash:
            return True
        return await self._identity.passwords.matches(values[_PASSWORD], record.salt, record.password_hash)

    async def needs_renewal(self) -> bool:
        """Whether the file is here, and has a secret from before the rotation."""
        return self.exists() and (self._pending.exists() or bool(await self._new_values()))

    async def renew(self) -> None:
        """Replace the old secrets in the file. The caller then expires the old access key. Raises RingsteadError too."""
        self._directory.run_dir.mkdir(mode=0o700, exist_ok=True)
        with (self._directory.run_dir / "credentials.lock").open("a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise RingsteadError(f"another command is renewing {self.path}") from None
            if await self.needs_renewal():
                await self._renew()

    async def _renew(self) -> None:
        old = _read(self.path)
        if not self._pending.exists():
            write_private(self._pending, render_exports(old | await self._new_values()))
        new = _read(self._pending)
        record = await self._identity.users.read(OWNER)
        if new[_ACCESS_KEY] not in (old[_ACCESS_KEY], *record.user.access_keys):
            await self._identity.add_access_key(
                OWNER, new[_ACCESS_KEY], new[_SECRET_KEY], note=_NOTE, project=FIRST_PROJECT
            )
        if new[_PASSWORD] != old[_PASSWORD]:
            await self._identity.set_password(OWNER, new[_PASSWORD])
        if os.geteuid() == 0:  # under sudo the node must still be able to read it
            owner = self.path.stat()
            os.chown(self._pending, owner.st_uid, owner.st_gid)
        self._pending.replace(self.path)

    async def _new_values(self) -> dict[str, str]:
        """Return new secrets for the variables that have old ones. What the operator has taken away is not given back."""
        values = _read(self.path)
        record = await self._identity.users.find(OWNER)
        new: dict[str, str] = {}
        if record is None:
            return new
        access_key = values[_ACCESS_KEY]
        is_in_use = access_key in self.access_keys(record) and not record.access_key(access_key).disabled
        if is_in_use and self._identity.has_old_secret(record, access_key):
            new[_ACCESS_KEY], new[_SECRET_KEY], _ = self._identity.new_key()
        if is_old_salt(self._identity.keys(), record.salt) and await self.has_password(record):
            new[_PASSWORD] = secrets.token_hex(16)
            if "OS_PASSWORD" in values:
                new["OS_PASSWORD"] = new[_PASSWORD]
        return new


def _read(path: Path) -> dict[str, str]:
    """Return the file's variables; none if it is missing, or the operator has made something else of it."""
    try:
        values = parse_exports(path.read_text())
    except (FileNotFoundError, UnicodeError):
        return {}
    is_complete = {_ACCESS_KEY, _SECRET_KEY, _PASSWORD} <= values.keys()
    return values if is_complete and values.get("ST_USER") == OWNER else {}
