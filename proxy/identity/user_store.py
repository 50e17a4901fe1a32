"""Users' records in the store: read, written, changed; access keys claimed and released.

Problem: names and access keys must be unique in the whole cluster, whatever commands race or die half-way, and there is
no database but the store itself.

Idea: a record is an object `PROJECT:NAME`; an access key is another, whose content is its owner's name. Both are made
with If-None-Match: *, changed with If-Match. The user's record is the truth: a key whose owner does not list it belongs
to nobody, is refused at log-in and may be taken by the next who asks for it. So no order of two writes needs undoing.

IAM users are kept in their project's directory (see `directory_store`), and are read and changed here as records too. The
object of such a user's key names only the project, so that renaming the user is one write.

Invariant: internal containers (names that begin with NUL) of a reserved account: no client can name them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from proxy.concurrency import for_each
from proxy.identity.directory import Directory, IamUser, Role
from proxy.identity.directory_store import DirectoryChanged, all_directories, read_directory, write_directory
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
from proxy.store.model import (
    Conditions,
    ListedObject,
    ListQuery,
    NoSuchAccount,
    NoSuchContainer,
    NoSuchObject,
    PreconditionFailed,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.streams import BytesBody

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore

ACCOUNT = RESERVED_ACCOUNT
USERS = b"\x00users"
ACCESS_KEYS = b"\x00access-keys"
_CHANGE_ATTEMPTS = 10
_NEW = Conditions(if_none_match=("*",))
_READS_AT_ONCE = 16
_IN_DIRECTORY = "/iam"
"""No user's name has a slash, so to version 0.1 a key with this owner is nobody's."""


def key_holder(user: User) -> str:
    """What the object of a user's access key says."""
    return user.full_name if user.iam is None else user.project + _IN_DIRECTORY


class UserStore:
    """The records of one cluster's users."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._listed: dict[str, UserRecord] = {}
        """What `all` has read. An entry is used only while the listing shows its etag."""
        self.registry = RegistryStore(store)

    async def prepare(self) -> None:
        """Make what users are kept in, where it is not there yet."""
        await self._store.create_account(ACCOUNT, {})
        for container in (USERS, ACCESS_KEYS):
            await self._store.create_container(ACCOUNT, container, {})

    async def read(self, full_name: str) -> UserRecord:
        """The record of PROJECT:NAME. Raises UnknownUser, CorruptRecord, Unavailable."""
        project, _, name = full_name.partition(":")
        if not is_name(project) or not is_name(name):
            raise UnknownUser(f"there is no user {full_name!r}")
        try:
            data, etag = await self._read(USERS, full_name.encode())
        except (NoSuchObject, NoSuchContainer):
            return record_of(*await self._iam_user(full_name))
        return decode_record(full_name, data, etag)

    async def _iam_user(self, full_name: str) -> tuple[Directory, IamUser]:
        project, _, name = full_name.partition(":")
        directory = await read_directory(self._store, project)
        user = directory.find(IamUser, name)
        if user is None or user.name != name:
            raise UnknownUser(f"there is no user {full_name}")
        return directory, user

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

    async def namesakes(self, name: str, domain: str) -> list[UserRecord]:
        """The users of a domain who have this name."""
        found = [await self.find(key) for key in await self._etags() if key.partition(":")[2] == name]
        return [record for record in found if record is not None and record.profile.domain == domain]

    async def named(self, name: str, domain: str, project: str = "") -> UserRecord | None:
        """The user whom an ID, or a name in a domain, means; None if there is none or it is not clear.

        Of several with that name it is the one created in `project`, else the only one with a role there, else the one
        created without a project.
        """
        if ":" in name:
            return await self.find(name)
        record = await self.find(f"{project}:{name}")
        if record is not None and record.user.iam is None and record.profile.domain == domain:
            return record
        found = await self.namesakes(name, domain)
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
        query = ListQuery(prefix=prefix.encode())
        found: dict[str, str] = {}
        while True:
            try:
                page = await self._store.list_objects(ACCOUNT, USERS, query)
            except (NoSuchAccount, NoSuchContainer):
                return found
            found.update((item.name.decode(), item.etag) for item in page.items if isinstance(item, ListedObject))
            if not page.truncated:
                return found
            query = replace(query, marker=page.next_marker)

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
            await self._write(USERS, full_name.encode(), encode_record(record), _NEW)
            await self._still_own(claimed, full_name)
        except (PreconditionFailed, AccessKeyTaken) as error:
            for access_key in claimed:
                await self.release_key(access_key, full_name)
            if isinstance(error, AccessKeyTaken):
                raise
            raise UserExists(f"there is a user {full_name} already") from None

    async def _still_own(self, access_keys: list[str], full_name: str) -> None:
        """Make sure that nobody took a key for an orphan before the record that lists it was there."""
        for access_key in access_keys:
            if await self.owner_of(access_key) != full_name:
                await self._store.delete_object(ACCOUNT, USERS, full_name.encode())
                raise AccessKeyTaken(f"the access key {access_key} is taken")

    async def change(self, full_name: str, change: Callable[[UserRecord], UserRecord]) -> UserRecord:
        """Replace a record by a changed one, again where another process was quicker. Raises UnknownUser."""
        for _ in range(_CHANGE_ATTEMPTS):
            record = await self.read(full_name)
            try:
                if record.user.iam is not None:
                    return await self._change_iam_user(full_name, change)
                changed = change(record)
                await self._write(
                    USERS, full_name.encode(), encode_record(changed), Conditions(if_match=(record.etag,))
                )
            except (PreconditionFailed, NoSuchObject, DirectoryChanged):
                continue
            return changed
        raise Unavailable(f"the record of {full_name} is being changed by others; retry")

    async def _change_iam_user(self, full_name: str, change: Callable[[UserRecord], UserRecord]) -> UserRecord:
        directory, user = await self._iam_user(full_name)
        changed = with_credentials(user, change(record_of(directory, user)))
        await write_directory(self._store, directory.with_(changed), revokes=len(changed.keys) <= len(user.keys))
        return record_of(directory, changed)

    async def remove(self, full_name: str) -> UserRecord:
        """Remove a user and free the access keys. Raises UnknownUser."""
        record = await self.read(full_name)
        try:
            if record.user.iam is None:
                await self._store.delete_object(ACCOUNT, USERS, full_name.encode())
            else:
                directory, user = await self._iam_user(full_name)
                await write_directory(self._store, directory.without(user), revokes=True)
        except NoSuchObject:
            raise UnknownUser(f"there is no user {full_name}") from None
        for access_key, _ in record.secret_keys:
            await self.release_key(access_key, key_holder(record.user))
        return record

    async def owner_of(self, access_key: str) -> str:
        """PROJECT:NAME that an access key is said to be of. Raises UnknownAccessKey."""
        try:
            data, _ = await self._read(ACCESS_KEYS, access_key.encode())
        except (NoSuchObject, NoSuchContainer):
            raise UnknownAccessKey("no user has this access key") from None
        return await self._resolve(access_key, data)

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
        conditions = _NEW
        for _ in range(2):
            try:
                await self._write(ACCESS_KEYS, access_key.encode(), full_name.encode(), conditions)
                return
            except (PreconditionFailed, NoSuchObject):
                try:
                    data, etag = await self._read(ACCESS_KEYS, access_key.encode())
                except NoSuchObject:
                    continue
            owner = await self.find(await self._resolve(access_key, data))
            if owner is not None and access_key in owner.user.access_keys:
                break
            conditions = Conditions(if_match=(etag,))
        raise AccessKeyTaken(f"the access key {access_key} is taken")

    async def release_key(self, access_key: str, full_name: str) -> None:
        """Free an access key, if it is this user's."""
        try:
            data, etag = await self._read(ACCESS_KEYS, access_key.encode())
            if data == full_name.encode():
                await self._store.delete_object(ACCOUNT, ACCESS_KEYS, access_key.encode(), Conditions(if_match=(etag,)))
        except (NoSuchObject, PreconditionFailed):
            pass  # gone already, or another's by now: either way it is not this user's any more

    async def _read(self, container: bytes, name: bytes) -> tuple[bytes, str]:
        """A record's bytes and etag."""
        info, data = await self._store.read_object(ACCOUNT, container, name)
        return data, info.etag

    async def _write(self, container: bytes, name: bytes, data: bytes, conditions: Conditions) -> None:
        request = PutObjectRequest(content_type="application/json", conditions=conditions)
        await self._store.put_object(ACCOUNT, container, name, BytesBody(data), request)
