"""One import: read the project, decide, claim the new access keys, and replace the project's directory.

Invariants:
- The directory is written once, and only if nobody changed it meanwhile. A run that dies before leaves only claims on
  keys, which count for nothing until a user lists the key (see `proxy.identity.user_store`).
- No key is taken from a user whom this run does not write.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from proxy.concurrency import for_each
from proxy.identity.directory import Directory, Group, IamUser, ManagedPolicy
from proxy.identity.directory_store import check_room, read_directory, write_directory
from proxy.identity.identity import Identity
from proxy.identity.user_store import directory_key_holder
from proxy.identity.users import UnknownAccessKey
from ringstead.commands.imports.iam.entities import NAME_TAG, Conversion, Destination
from ringstead.commands.imports.iam.export import Export
from ringstead.commands.imports.iam.merge import Change, check_count, imported_in, merge, was_changed_here
from ringstead.errors import RingsteadError, UsageError

KEYS_MAX: Final = 20_000
"""About as many as fit into a directory."""
_KEYS_AT_ONCE: Final = 16


@dataclass(frozen=True, slots=True)
class Choices:
    """The command's options."""

    project: str
    root_user: str = ""
    dry_run: bool = False
    delete: bool = False
    overwrite: bool = False


@dataclass(frozen=True, slots=True)
class Report:
    """What a run did, or would do."""

    project: str
    changes: Sequence[Change]
    key_count: int
    warnings: Mapping[str, Sequence[str]]
    left_out: Mapping[str, Sequence[str]]

    @property
    def conflicts(self) -> list[str]:
        """What both servers changed. A right that was revoked in MinIO may still hold here."""
        return [f"{one.kind} {one.name}" for one in self.changes if one.outcome == "conflicting"]


async def import_iam(export: Export, choices: Choices, identity: Identity) -> Report:
    """Import the users, groups and policies of an export into a project.

    Raises RingsteadError, IdentityError, Unavailable.
    """
    _check(export, choices)
    registry = await identity.registry(fresh=True)
    project = registry.project_named(choices.project) or choices.project
    if not await identity.users.has_project(project):
        raise UsageError(f"there is no project {project}; name the one that owns the buckets with --project")
    registry.project(project).check_not_deleting()
    identity.require_format_3("imports of users")

    before = await read_directory(identity.store, project)
    holders = await _holders(identity, [*export.users, *export.service_accounts])
    destination = Destination(
        directory=before,
        imported=imported_in(before),
        owners=[record.user.name for record in await identity.users.all(f"{project}:")],
        taken_keys=_taken(export, before, holders, choices.overwrite),
        seal=partial(
            identity.sealed_secret, {key.access_key: secret for one in before.all(IamUser) for key, secret in one.keys}
        ),
        random_bytes=identity.random_bytes,
        now_us=int(identity.clock() * 1_000_000),
    )
    conversion = Conversion(export, choices.root_user, destination)
    after, changes = merge(before, conversion.entities, overwrite=choices.overwrite)
    check_room(after)
    gone = [f"{one.kind} {one.name}" for one in changes if one.outcome == "deleted"]
    if gone and not choices.delete:
        more = f" and {len(gone) - 3} more" if len(gone) > 3 else ""
        raise RingsteadError(
            f"this import lacks {', '.join(gone[:3])}{more} of an earlier one; "
            "check the file and --root-user, or add --delete"
        )
    if skipped := [f"{one.kind} {one.name}" for one in changes if one.outcome == "skipped"]:
        conversion.warnings["deleted here, so not imported; --overwrite brings back the user and the keys"] = skipped
    users = [one for one in conversion.entities if isinstance(one, IamUser) and one.id in after.entities]
    wanted = [key.access_key for one in users for key, _ in one.keys]
    keys = [key for key in wanted if key in after.key_owners]
    if missing := [key for key in wanted if key not in after.key_owners]:
        conversion.left_out["the user was changed here; add --overwrite to replace it"] = missing
    if kept := [f"{one.kind} {one.name}" for one in changes if one.outcome == "kept"]:
        conversion.warnings["changed or in use here, so rights may differ from MinIO's; --overwrite undoes changes"] = (
            kept
        )
    if not choices.dry_run:
        await _store(identity, before, after, [key for key in keys if key not in holders])
    return Report(project, changes, len(keys), conversion.warnings, conversion.left_out)


def _check(export: Export, choices: Choices) -> None:
    for kind, entries in ((IamUser, export.users), (Group, export.groups), (ManagedPolicy, export.policies)):
        check_count(kind, len(entries))
    if len(export.users) + len(export.service_accounts) > KEYS_MAX:
        raise RingsteadError(f"the export has more than {KEYS_MAX:,} access keys; remove unused ones and export again")
    if choices.root_user in export.users:
        raise UsageError(f"{choices.root_user} is an ordinary user; --root-user takes the value of MINIO_ROOT_USER")


async def _holders(identity: Identity, keys: Iterable[str]) -> dict[str, str]:
    """PROJECT:NAME for each of these access keys that somebody has."""
    found = {}

    async def look_up(key: str) -> None:
        with suppress(UnknownAccessKey):
            found[key] = await identity.owner_of_access_key(key)

    await for_each(keys, look_up, _KEYS_AT_ONCE)
    return found


def _taken(export: Export, directory: Directory, holders: Mapping[str, str], overwrite: bool) -> dict[str, str]:
    """The keys whose holder is neither their user in MinIO nor one whom this run replaces."""
    users = {f"{directory.project}:{one.name}": one for one in imported_in(directory) if isinstance(one, IamUser)}
    keys = {**export.users, **export.service_accounts}

    def is_ours(key: str, user: IamUser | None) -> bool:
        return user is not None and (user.tags[NAME_TAG] == keys[key].user or overwrite or not was_changed_here(user))

    return {key: holder for key, holder in holders.items() if not is_ours(key, users.get(holder))}


async def _store(identity: Identity, before: Directory, after: Directory, new_keys: Sequence[str]) -> None:
    holder = directory_key_holder(after.project)
    await identity.users.prepare()
    await for_each(new_keys, lambda key: identity.users.claim_key(key, holder), _KEYS_AT_ONCE)
    await write_directory(identity.store, after)
    identity.forget_directory(before)
    removed = before.key_owners.keys() - after.key_owners.keys()
    await for_each(removed, lambda key: identity.users.release_key(key, holder), _KEYS_AT_ONCE)
    holders = await _holders(identity, new_keys)
    for key in new_keys:
        if holders.get(key) != f"{after.project}:{after.key_owners[key].name}":
            raise RingsteadError(f"somebody else took the access key {key} during the import; run it again")
