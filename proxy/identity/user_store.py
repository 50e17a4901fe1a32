"""Users' records in the store: read, written, changed; access keys claimed and released.

Problem: names and access keys must be unique in the whole cluster, whatever commands race or die half-way, and there is
no database but the store itself.

Idea: a record is an object `PROJECT:NAME`; an access key is another, whose content is its owner's name. Both are
stored records (see `proxy.store.records.stored`). The user's record is the truth: a key whose owner does not list it belongs
to nobody, is refused at log-in and may be taken by the next who asks for it. So no order of two writes needs undoing.

IAM users are kept in their project's directory (see `directory_store`), and are read and changed here as records too. The
object of such a user's key names only the project, so that renaming the user is one write.

Invariant: internal containers (names that begin with NUL) of a reserved account: no client can name them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from proxy.concurrency import for_each
from proxy.identity.directory import Directory, IamUser, Role
from proxy.identity.directory_store import all_directories, change_directory, read_directory
from proxy.identity.principals import record_of, with_credentials
from proxy.identity.profiles import DEFAULT_PROJECT
from proxy.identity.registry import RegistryStore
from proxy.identity.users import (
    AccessKeyTaken,
    UnknownAccessKey,
    UnknownUser,
    User,
    UserExists,
    UserRecord,
    decode_record,
    domain_home,
    encode_record,
    is_name,
)
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.ballots import RecordChanged
from proxy.store.records.stored import JSON
from proxy.store.streams import BytesBody  # noqa: F401  # version 0.1 offered it here

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore

ACCOUNT = RESERVED_ACCOUNT
USERS = b"\x00users"
ACCESS_KEYS = b"\x00access-keys"
_READS_AT_ONCE = 16
_IN_DIRECTORY = "/iam"
"""No user's name has a slash, so to version 0.1 a key with this owner is nobody's."""


def key_holder(user: User) -> str:
    """What the object of a user's access key says."""
    return user.full_name if user.iam is None else directory_key_holder(user.project)


def directory_key_holder(project: str) -> str:
    """The `key_holder` of all IAM users of a project."""
    return project + _IN_DIRECTORY


class UserStore:
    """The records of one cluster's users."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._records = store.records
        self._listed: dict[str, UserRecord] = {}
        """What `all` has read. An entry is used only while the listing shows its etag."""
        self._snapshot: tuple[bytes, Sequence[UserRecord]] = (b"", ())
        self.registry = RegistryStore(store)

    async def prepare(self) -> None:
        """Make what users are kept in, where it is not there yet."""
        await self._store.create_account(ACCOUNT, {})
        for container in (USERS, ACCESS_KEYS):
            await self._store.create_container(ACCOUNT, container, {})

    async def read(self, full_name: str, *, final: bool = False) -> UserRecord:
        """The record of PROJECT:NAME; `final` as in `StoredRecords.read`. Raises UnknownUser, CorruptRecord, Unavailable."""
        project, _, name = full_name.partition(":")
        if not is_name(project) or not is_name(name):
            raise UnknownUser(f"there is no user {full_name!r}")
        stored = await self._records.read(_user(full_name), final=final)
        if stored.data is None:
            directory = await read_directory(self._store, project)
            return record_of(directory, _user_in(directory, full_name))
        return decode_record(full_name, stored.data, stored.etag)

    async def iam_users(self) -> list[UserRecord]:
        """The IAM users of all projects, by project and name."""
        return [
            record_of(directory, user)
            for directory in await all_directories(self._store)
            for user in sorted(directory.all(IamUser), key=lambda user: user.name)
        ]

    async def is_principal(self, name: str) -> bool:
        """Whether there is the project, user or role that a policy names (see `User.names`)."""
        if not name.startswith("arn:"):
            return await self.has_project(name)
        project, resource = name.split(":", 5)[4:]
        kind, _, rest = resource.partition("/")
        if kind == IamUser.kind:
            record = await self.find(f"{project}:{rest.rpartition('/')[2]}")
            return record is not None and name in record.user.names
        directory = await read_directory(self._store, project)
        role = directory.by_arn(Role, name) if kind == Role.kind else directory.find(Role, rest.partition("/")[0])
        return role is not None and (kind == Role.kind or rest.startswith(f"{role.name}/"))

    async def find(self, full_name: str) -> UserRecord | None:
        """The record of PROJECT:NAME, or None."""
        try:
            return await self.read(full_name)
        except UnknownUser:
            return None

    async def all(self, prefix: str = "") -> list[UserRecord]:
        """The records of all users but IAM's whose ID begins with `prefix`, by ID."""
        etags, listed = await self._etags(prefix), self._listed
        found = {name: listed[name] for name, etag in etags.items() if name in listed and listed[name].etag == etag}

        async def read(full_name: str) -> None:
            if (record := await self.find(full_name)) is not None:  # else removed since the listing was read
                found[full_name] = listed[full_name] = record

        for name in [name for name in listed if name.startswith(prefix) and name not in etags]:
            del listed[name]
        if changed := [name for name in etags if name not in found]:
            await for_each(changed, read, min(len(changed), _READS_AT_ONCE))
        return [found[name] for name in etags if name in found]

    async def snapshot(self) -> Sequence[UserRecord]:
        """`all`, as the same object while no user changes. That costs one read, however many there are."""
        digest = await self._records.digest(ACCOUNT, USERS)  # first, so that the records are at least as new
        known, records = self._snapshot
        if not digest or digest != known:
            records = await self.all()
            self._snapshot = digest, records
        return records

    async def namesakes(self, name: str, domain: str) -> list[UserRecord]:
        """The users of a domain who have this name, or had it first and so still have it in their ID."""
        registry = await self.registry.read()
        keys = {key for key in await self._etags() if key.partition(":")[2] == name}
        found = filter(None, [await self.find(key) for key in sorted(keys.union(registry.users_renamed_to(name)))])
        return [
            one
            for one in found
            if one.profile.domain == domain and name in (one.user.name, registry.user_name(one.user))
        ]

    async def named(self, name: str, domain: str, project: str = "") -> UserRecord | None:
        """The user whom an ID, or a name in a domain, means; None if there is none or it is not clear.

        Of several with that name it is the one created in `project`, else the only one with a role there, else the one
        created without a project.
        """
        if ":" in name:
            return await self.find(name)
        registry, record = await self.registry.read(), await self.find(f"{project}:{name}")
        if (
            record
            and record.user.iam is None
            and (record.profile.domain, registry.user_name(record.user)) == (domain, name)
        ):
            return record
        found = [one for one in await self.namesakes(name, domain) if registry.user_name(one.user) == name]
        with_role = [one for one in found if one.profile.direct_role(project)]
        without_project = [one for one in found if one.user.home in (name, domain_home(domain))]
        return next((some[0] for some in (found, with_role, without_project) if len(some) == 1), None)

    async def has_project(self, name: str) -> bool:
        """Whether a project is in the registry, or exists through a user who was created in it."""
        if not is_name(name):
            return False
        if name == DEFAULT_PROJECT or name in (await self.registry.read()).projects:
            return True
        return any(record.profile.direct_role(name) for record in await self.all(f"{name}:"))

    async def ids(self, project: str) -> set[str]:
        """S3's ids of the users who were created in a project."""
        return {User(project, key.partition(":")[2]).id for key in await self._etags(f"{project}:")}

    async def names_by_id(self) -> dict[str, str]:
        """PROJECT:NAME of every user, by S3's id."""
        return {User(key.partition(":")[0], key.partition(":")[2]).id: key for key in await self._etags()}

    async def _etags(self, prefix: str = "") -> dict[str, str]:
        """The etags of records, by PROJECT:NAME."""
        return await self._records.etags(ACCOUNT, USERS, prefix)

    async def create(self, record: UserRecord) -> None:
        """Store a new user with the access keys. Raises UserExists, AccessKeyTaken."""
        full_name = record.user.full_name
        await self.prepare()
        if await self.find(full_name) is not None:
            raise UserExists(f"there is a user {full_name} already")
        claimed: list[str] = []
        try:
            for access_key, _ in record.secret_keys:
                await self.claim_key(access_key, full_name)
                claimed.append(access_key)
            stored = await self._records.replace(_user(full_name), "", encode_record(record), JSON)
            await self._still_own(claimed, full_name, stored.etag)
        except (RecordChanged, AccessKeyTaken) as error:
            winner = await self.find(full_name)
            for access_key in claimed:
                if winner is None or access_key not in winner.user.access_keys:  # the same command may run twice
                    await self.release_key(access_key, full_name)
            if isinstance(error, AccessKeyTaken):
                raise
            raise UserExists(f"there is a user {full_name} already") from None

    async def _still_own(self, access_keys: list[str], full_name: str, etag: str) -> None:
        """Make sure that nobody took a key for an orphan before the record that lists it was there."""
        for access_key in access_keys:
            if await self.owner_of(access_key) != full_name:
                with suppress(RecordChanged):
                    await self._records.replace(_user(full_name), etag, None)
                raise AccessKeyTaken(f"the access key {access_key} is taken")

    async def change(self, full_name: str, change: Callable[[UserRecord], UserRecord]) -> UserRecord:
        """Replace a record by a changed one, again where another process was quicker. Raises UnknownUser."""
        return await self._replace(full_name, change)

    async def remove(self, full_name: str) -> UserRecord:
        """Remove a user and free the access keys. Raises UnknownUser."""
        record = await self._replace(full_name, lambda _: None)
        for access_key, _ in record.secret_keys:
            await self.release_key(access_key, key_holder(record.user))
        return record

    async def _replace(self, full_name: str, change: Callable[[UserRecord], UserRecord | None]) -> UserRecord:
        """Change a user of either kind; -> the new record. If `change` gives None, remove the user; -> the last record."""
        if not all(map(is_name, full_name.partition(":")[::2])):
            raise UnknownUser(f"there is no user {full_name!r}")
        results: list[UserRecord] = []

        def change_own(data: bytes | None) -> bytes | None:
            if data is None:
                raise _NoOwnRecord
            record = decode_record(full_name, data)
            changed = change(record)
            results.append(changed or record)
            return None if changed is None else encode_record(changed)

        def change_in(directory: Directory) -> tuple[Directory, bool]:
            user = _user_in(directory, full_name)
            record = change(record_of(directory, user))
            changed = user if record is None else with_credentials(user, record)
            results.append(record_of(directory, changed))
            after = directory.without(user) if record is None else directory.with_(changed)
            return after, len(changed.keys) <= len(user.keys)

        try:
            await self._records.change(_user(full_name), change_own, JSON)
        except _NoOwnRecord:
            await change_directory(self._store, full_name.partition(":")[0], change_in)
        return results[-1]

    async def owner_of(self, access_key: str) -> str:
        """PROJECT:NAME that an access key is said to be of. Raises UnknownAccessKey."""
        claim = await self._records.read(_claim(access_key))
        if claim.data is None:
            raise UnknownAccessKey("no user has this access key")
        return await self._resolve(access_key, claim.data)

    async def _resolve(self, access_key: str, data: bytes) -> str:
        """PROJECT:NAME for what a key's object says; something that is no user's name where nobody has the key."""
        holder = data.decode("utf-8", "replace")
        if not holder.endswith(_IN_DIRECTORY):
            return holder
        directory = await read_directory(self._store, holder.removesuffix(_IN_DIRECTORY))
        user = directory.key_owners.get(access_key)
        return holder if user is None else f"{directory.project}:{user.name}"

    async def claim_key(self, access_key: str, full_name: str) -> None:
        """Take an access key for a user (see `key_holder`) who is about to list it. Raises AccessKeyTaken."""
        for _ in range(2):
            claim = await self._records.read(_claim(access_key))
            owner = None if claim.data is None else await self.find(await self._resolve(access_key, claim.data))
            if owner is not None and access_key in owner.user.access_keys:
                break
            with suppress(RecordChanged):
                await self._records.replace(_claim(access_key), claim.etag, full_name.encode(), JSON)
                return
        raise AccessKeyTaken(f"the access key {access_key} is taken")

    async def release_key(self, access_key: str, full_name: str) -> None:
        """Free an access key, if it is this user's."""
        claim = await self._records.read(_claim(access_key))
        if claim.data == full_name.encode():
            with suppress(RecordChanged):  # gone already, or another's by now
                await self._records.replace(_claim(access_key), claim.etag, None)


class _NoOwnRecord(Exception):
    """The user is an IAM user, or does not exist."""


def _user(full_name: str) -> ObjectName:
    return ObjectName(ACCOUNT, USERS, full_name.encode())


def _claim(access_key: str) -> ObjectName:
    return ObjectName(ACCOUNT, ACCESS_KEYS, access_key.encode())


def _user_in(directory: Directory, full_name: str) -> IamUser:
    name = full_name.partition(":")[2]
    user = directory.find(IamUser, name)
    if user is None or user.name != name:
        raise UnknownUser(f"there is no user {full_name}")
    return user
