"""Users as JSON values without secrets, as `ringstead user` prints them.

The command and the proxy that answers for it share this module. It imports the store only when it needs it.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from proxy.identity.identity import Identity
    from proxy.identity.registry import Registry
    from proxy.identity.users import User, UserRecord


def describe(user: User) -> dict[str, Any]:
    """A user for programs, without secrets."""
    created = datetime.fromtimestamp(user.created_us / 1e6, UTC)
    return {
        "user": user.full_name,
        "project": user.project,
        "name": user.name,
        "display_name": user.display_name,
        "email": user.email,
        "admin": user.admin,
        "iam": user.iam is not None,
        "arn": user.names[-1],
        "account": user.account,
        "id": user.id,
        "access_keys": list(user.access_keys),
        "created": created.isoformat(timespec="seconds"),
    }


def describe_with_roles(record: UserRecord, registry: Registry) -> dict[str, Any]:
    """A user with their roles, state and present name."""
    from proxy.identity.scopes import assignments_of, is_enabled, system_role_ids

    held = assignments_of(record, registry)
    name = registry.user_name(record.user)
    return describe(record.user) | {
        **({} if name == record.user.name else {"renamed_to": name}),
        "admin": any(role == "admin" for _, role in held) or "admin" in system_role_ids(record, registry),
        "enabled": is_enabled(record, registry),
        "roles": sorted({f"{project}:{role}" for project, role in held}),
    }


async def describe_all(identity: Identity) -> list[dict[str, Any]]:
    """All users, IAM users too, sorted by name. Nothing comes from a cache. Raises Unavailable."""
    records = await identity.users.all() + await identity.users.iam_users()
    registry = await identity.users.registry.read()
    return [describe_with_roles(one, registry) for one in sorted(records, key=lambda one: one.user.full_name)]
