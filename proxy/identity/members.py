"""Managing users, groups, their roles and application credentials. Callers check who asks.

Each change is one conditional write, of a user's record or of the registry.

Invariant: a user's ID never changes, because ACLs, policies and key pairs name it. So users can't be renamed.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, NamedTuple, TypeVar

from proxy.identity.identity import Identity
from proxy.identity.logins import new_credential_id
from proxy.identity.profiles import DEFAULT_DOMAIN, LDAP_DOMAIN, ApplicationCredential, Assignment, Profile, ProjectRole
from proxy.identity.projects import Projects
from proxy.identity.registry import Group, Registry
from proxy.identity.users import (
    Conflict,
    InvalidUser,
    NotFound,
    UnknownUser,
    User,
    UserExists,
    UserRecord,
    check_label,
    check_new_user,
    check_text,
    domain_home,
    with_profile,
)

T = TypeVar("T")
CREDENTIALS_MAX: Final = 100


class Grant(NamedTuple):
    """Who has a role in a project: a user, a group, or a user through a group."""

    project: str
    role: ProjectRole
    user: UserRecord | None = None
    group: Group | None = None


class Members:
    """Methods raise UnknownUser, NotFound, Conflict, InvalidUser and Unavailable."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity
        self._projects = Projects(identity)

    async def user(self, user_id: str) -> UserRecord:
        """A user who can have roles, so not an IAM user."""
        record = await self._identity.users.read(user_id)
        if record.user.iam is not None:
            raise UnknownUser(f"{user_id} is an IAM user; manage it with `aws iam`")
        return record

    async def create_user(
        self, name: str, profile: Profile, email: str = "", password: str | None = None
    ) -> UserRecord:
        """Create a user without access keys. Raises UserExists if the domain has one of that name."""
        identity = self._identity
        domain = (await identity.registry(fresh=True)).domain(profile.domain).id
        home = (profile.default_project if domain == DEFAULT_DOMAIN else "") or domain_home(domain)
        if domain == LDAP_DOMAIN:
            name = name.lower()
            if password is not None:
                raise InvalidUser("the LDAP server keeps the passwords of its users")
        check_new_user(home, name, "", email)
        await self._check(profile.description, profile.default_project)
        if await identity.users.namesakes(name, domain):
            raise UserExists(f"there is a user {name} already")
        salt, hashed = (b"", b"") if password is None else await identity.hash_password(password)
        user = User(home, name, name, email, created_us=int(identity.clock() * 1e6), stamp=identity.new_stamp())
        return await identity.create(UserRecord(user, (), salt, hashed, stored_profile=replace(profile, domain=domain)))

    async def update_user(
        self, user_id: str, *, email: str | None = None, password: str | None = None, **changes: Any
    ) -> UserRecord:
        """Also changes `description`, `default_project` and `enabled`. Disabling and a new password end all tokens."""
        check_text(email or "", "email")
        await self._check(changes.get("description", ""), changes.get("default_project", ""))
        if password is not None:
            await self.user(user_id)
            await self._identity.set_password(user_id, password)
        stamp = self._identity.new_stamp()

        def change(record: UserRecord) -> UserRecord:
            user = record.user if email is None else replace(record.user, email=email)
            user = user if changes.get("enabled", True) else replace(user, stamp=stamp)
            return with_profile(replace(record, user=user), **changes)

        return await self._identity.change_profile(user_id, change)

    async def _check(self, description: str, project: str) -> None:
        check_text(description, "description")
        if project:
            await self._projects.get(project)

    async def delete_user(self, user_id: str) -> None:
        """Delete a user with their keys and credentials. Their projects stay."""
        record = await self._identity.users.read(user_id)
        if record.profile.direct_role(record.user.home):
            await self._projects.register(record.user.home)
        await self._identity.remove_user(user_id)

    async def create_group(self, name: str, description: str = "", domain: str = DEFAULT_DOMAIN) -> Group:
        """Create a group. One in the domain `ldap` has the members of the LDAP group whose DN or `cn` is its name."""
        key = self._identity.random_bytes(16).hex()
        return await self._save(key, lambda registry: Group(key, name, description, registry.domain(domain).id))

    async def update_group(self, group_id: str, /, **changes: Any) -> Group:
        """Change `name` or `description`."""
        return await self._save(group_id, lambda registry: replace(registry.group(group_id), **changes))

    async def _save(self, group_id: str, make: Callable[[Registry], Group]) -> Group:
        def change(registry: Registry) -> Registry:
            group = make(registry)
            check_label(group.name, "group name")
            check_text(group.description, "description")
            if (registry.group_named(group.name, group.domain) or group).id != group_id:
                raise Conflict(f"there is a group {group.name} already")
            return replace(registry, groups={**registry.groups, group_id: group})

        return (await self._identity.change_registry(change)).group(group_id)

    async def delete_group(self, group_id: str) -> None:
        """Delete a group. Its members lose its roles."""

        def change(registry: Registry) -> Registry:
            registry.group(group_id)
            return replace(registry, groups={key: one for key, one in registry.groups.items() if key != group_id})

        await self._identity.change_registry(change)

    async def set_membership(self, user_id: str, group_id: str, *, present: bool) -> None:
        """Add a user to a group, or remove them."""
        group = (await self._identity.registry(fresh=True)).group(group_id)
        if group.domain == LDAP_DOMAIN:
            raise Conflict(f"the LDAP server decides who is in {group.name}")
        absent = f"{user_id} is not in group {group.name}"
        await self._identity.change_profile(
            user_id, lambda old: with_profile(old, groups=_toggled(old.profile.groups, group_id, present, absent))
        )

    async def set_user_role(self, user_id: str, project: str, role: ProjectRole, *, present: bool) -> None:
        """Give a user a role in a project, or take it away."""
        await self._projects.register(project)
        if present:
            self._identity.check_storable(role)
        one, absent = Assignment(project, role), f"{user_id} was not given the role {role} in {project}"
        await self._identity.change_profile(
            user_id, lambda old: with_profile(old, assignments=_toggled(old.profile.assignments, one, present, absent))
        )

    async def set_group_role(self, group_id: str, project: str, role: ProjectRole, *, present: bool) -> None:
        """Give a group a role in a project, or take it away."""
        await self._projects.register(project)
        if present:
            self._identity.check_storable(role)

        def changed(registry: Registry) -> Group:
            group = registry.group(group_id)
            absent = f"group {group.name} was not given the role {role} in {project}"
            return replace(group, assignments=_toggled(group.assignments, Assignment(project, role), present, absent))

        await self._save(group_id, changed)

    async def grants(self, *, effective: bool = False) -> list[Grant]:
        """All assignments, by project. With `effective`, those of a group are listed for each of its members."""
        records = await self._identity.users.all()
        found = [Grant(*one, record) for record in records for one in record.profile.assignments]
        for group in (await self._identity.registry(fresh=True)).groups.values():
            if effective:
                members = [record for record in records if group.id in record.profile.groups]
                found += [Grant(*one, record, group) for one in group.assignments for record in members]
            else:
                found += [Grant(*one, None, group) for one in group.assignments]
        return sorted(found, key=lambda grant: grant.project)

    async def create_credential(
        self, user: User, name: str, role: ProjectRole | None = None, secret: str | None = None, **details: Any
    ) -> tuple[ApplicationCredential, str]:
        """An application credential for the project that `user` is logged in to, and its secret.

        `details` are `description`, `expires_s` and `unrestricted`.
        """
        identity = self._identity
        if user.role is None or (role or user.role) not in user.role.implied:
            raise InvalidUser(f"{user.name} does not have the role {role} in {user.project}")
        key = new_credential_id(identity, user.full_name)
        new = ApplicationCredential(id=key, name=name, project=user.project, role=role or user.role, **details)
        check_label(name, "name")
        check_text(new.description, "description")
        if new.expires_s and new.expires_s <= identity.clock():
            raise InvalidUser("the application credential would have expired already")
        secret = secret or identity.random_bytes(32).hex()
        salt, hashed = await identity.hash_password(secret)
        new = replace(new, salt=salt.hex(), secret_hash=hashed.hex())

        def add(record: UserRecord) -> UserRecord:
            others = record.profile.credentials
            if any(one.name == name for one in others):
                raise Conflict(f"there is an application credential {name} already")
            if len(others) >= CREDENTIALS_MAX:
                raise Conflict(f"a user has at most {CREDENTIALS_MAX} application credentials; delete unused ones")
            return with_profile(record, credentials=(*others, new))

        await identity.change_profile(user.full_name, add)
        return new, secret

    async def delete_credential(self, user_id: str, credential_id: str) -> None:
        """Delete an application credential, which ends its tokens."""

        def remove(record: UserRecord) -> UserRecord:
            found, absent = record.profile.credential(credential_id), "there is no such application credential"
            return with_profile(record, credentials=_toggled(record.profile.credentials, found, False, absent))

        await self._identity.change_profile(user_id, remove)


def _toggled(items: tuple[T, ...], item: T, present: bool, absent: str) -> tuple[T, ...]:
    """The items with or without one. Removing what is not there raises NotFound(absent)."""
    if present:
        return items if item in items else (*items, item)
    if item not in items:
        raise NotFound(absent)
    return tuple(one for one in items if one != item)
