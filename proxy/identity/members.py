"""Managing users, groups, their roles and application credentials. Callers check who asks.

Each change takes effect with one conditional write, of a user's record or of the registry.

Invariant: a user's ID never changes, because ACLs, policies and key pairs name it. It holds their first name, so after
a renaming that name stays reserved.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from proxy.identity.attributes import with_changes
from proxy.identity.identity import Identity
from proxy.identity.logins import new_credential_id
from proxy.identity.profiles import (
    BUILT_IN_ROLES,
    DEFAULT_DOMAIN,
    LDAP_DOMAIN,
    SYSTEM,
    ApplicationCredential,
    Assignment,
    ExtraAssignment,
    Profile,
    ProjectRole,
)
from proxy.identity.project_roles import Change, give, take
from proxy.identity.projects import Projects
from proxy.identity.registry import Group, Project, Registry, UserName
from proxy.identity.trusts import Trusts
from proxy.identity.users import (
    Conflict,
    IdentityError,
    InvalidUser,
    NotFound,
    UnknownUser,
    User,
    UserExists,
    UserRecord,
    check_label,
    check_name,
    check_new_user,
    check_password,
    check_stamp,
    check_text,
    domain_home,
    with_profile,
)
from proxy.store.data_format import has_format_3
from proxy.store.model import Unavailable

T = TypeVar("T")
CREDENTIALS_MAX: Final = 100


class Grant(NamedTuple):
    """Who has a role in a project: a user, a group, or a user through a group."""

    project: str
    role: ProjectRole
    user: UserRecord | None = None
    group: Group | None = None


class AnyGrant(NamedTuple):
    """A `Grant` that may be of a custom role, or for the scope SYSTEM."""

    scope: str
    role_id: str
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
        await self._check_free(name, domain)
        salt, hashed = (b"", b"") if password is None else await identity.hash_password(password)
        user = User(home, name, name, email, created_us=int(identity.clock() * 1e6), stamp=identity.new_stamp())
        return await identity.create(UserRecord(user, (), salt, hashed, stored_profile=replace(profile, domain=domain)))

    async def rename_user(self, user_id: str, name: str) -> None:
        """Give a user another name to log in with. Their ID, tokens and keys stay."""
        identity, record = self._identity, await self.user(user_id)
        user, before = record.user, await identity.registry(fresh=True)
        if before.user_name(user) == name:
            return
        if record.profile.domain == LDAP_DOMAIN:
            raise InvalidUser("the LDAP server keeps the names of its users")
        check_name(name, "user name")
        identity.require_format_3("new names of users")
        await self._check_free(name, record.profile.domain, user_id)

        def renamed(registry: Registry) -> Registry:
            if set(registry.users_renamed_to(name)) - {user_id, *before.users_renamed_to(name)}:
                raise UserExists(f"there is a user {name} already")
            return _with_user_name(registry, user, name)

        await identity.change_registry(renamed)

    async def _check_free(self, name: str, domain: str, user_id: str = "") -> None:
        """Check that no user of the domain, other than `user_id`, has the name or had it first. Raises UserExists."""
        for other in await self._identity.users.namesakes(name, domain):
            if other.user.full_name != user_id:
                if (now := (await self._identity.registry(fresh=True)).user_name(other.user)) != name:
                    raise UserExists(f"{name} is still in the ID of user {now}, and in ACLs; choose another name")
                raise UserExists(f"there is a user {name} already")

    async def update_user(
        self, user_id: str, *, email: str | None = None, password: str | None = None, **changes: Any
    ) -> UserRecord:
        """Change a user's email, password, `name`, `description`, `default_project`, `enabled` and `attributes`.

        Disabling and a new password end all tokens. If one value is refused, nothing changes.
        """
        name = changes.pop("name", None)
        check_text(email or "", "email")
        await self._check(changes.get("description", ""), changes.get("default_project", ""))
        if "attributes" in changes:
            with_changes((await self.user(user_id)).profile, changes)
        if password is not None:
            await self.user(user_id)
            check_password(password)
        if name is not None:
            await self.rename_user(user_id, name)
        if password is not None:
            await self._identity.set_password(user_id, password)
        stamp = self._identity.new_stamp()

        def change(record: UserRecord) -> UserRecord:
            user = record.user if email is None else replace(record.user, email=email)
            user = user if changes.get("enabled", True) else replace(user, stamp=stamp)
            return with_profile(replace(record, user=user, stored_profile=with_changes(record.profile, changes)))

        return await self._identity.change_profile(user_id, change)

    async def _check(self, description: str, project: str) -> None:
        check_text(description, "description")
        if project:
            await self._projects.get(project)

    async def delete_user(self, user_id: str) -> None:
        """Delete a user with their keys, credentials and trusts. Their projects stay."""
        record = await self._identity.users.read(user_id)
        if record.profile.direct_role(record.user.home):
            await self._projects.register(record.user.home)
        await self._identity.remove_user(user_id)
        if record.user.iam is None and has_format_3(self._identity.store.cluster):
            with suppress(IdentityError, Unavailable):  # what is left is bound to this creation of the user
                await self._drop_name(record.user)
                await Trusts(self._identity).delete_for_trustee(record)

    async def _drop_name(self, deleted: User) -> None:
        """The entry is read before the user is found absent, so it is not that of a later user with the same ID."""
        identity, user_id = self._identity, deleted.full_name
        seen = (await identity.registry(fresh=True)).user_names.get(user_id)
        if seen is not None and await identity.users.find(user_id) is None:
            await identity.change_registry(
                lambda old: _with_user_name(old, deleted, deleted.name) if old.user_names.get(user_id) == seen else old
            )

    async def create_group(
        self, name: str, description: str = "", domain: str = DEFAULT_DOMAIN, **details: Any
    ) -> Group:
        """Create a group. One in the domain `ldap` has the members of the LDAP group whose DN or `cn` is its name."""
        key = self._identity.random_bytes(16).hex()
        return await self._save(
            key, lambda registry: with_changes(Group(key, name, description, registry.domain(domain).id), details)
        )

    async def update_group(self, group_id: str, /, **changes: Any) -> Group:
        """Change `name`, `description` or `attributes`."""
        return await self._save(group_id, lambda registry: with_changes(registry.group(group_id), changes))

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
        listed = await self._projects.register(project)
        if present:
            self._identity.check_storable(role)
        one, absent = Assignment(project, role), f"{user_id} was not given the role {role} in {project}"

        def change(record: UserRecord) -> UserRecord:
            return with_profile(record, assignments=_toggled(record.profile.assignments, one, present, absent))

        await self._change_user_roles(user_id, listed, change, present)

    async def _change_user_roles(self, user_id: str, project: Project | None, change: Change, adds: bool) -> None:
        """Change a user's roles in a project. Without a project, the roles are for the system."""
        if project is None:
            await self._identity.change_profile(user_id, change)
        elif adds:
            await give(self._identity, user_id, project, change)
        else:
            await take(self._identity, user_id, partial(self._projects.current, project), change)

    async def set_group_role(self, group_id: str, project: str, role: ProjectRole, *, present: bool) -> None:
        """Give a group a role in a project, or take it away."""
        listed = await self._projects.register(project)
        if present:
            self._identity.check_storable(role)

        def changed(registry: Registry) -> Group:
            _check_project(registry, listed, present)
            group = registry.group(group_id)
            absent = f"group {group.name} was not given the role {role} in {project}"
            return replace(group, assignments=_toggled(group.assignments, Assignment(project, role), present, absent))

        await self._save(group_id, changed)

    async def set_role(self, scope: str, role_id: str, *, user_id: str = "", group_id: str = "", present: bool) -> None:
        """Give a user or a group any role in a project or in SYSTEM, or take it away."""
        if scope != SYSTEM and (role := BUILT_IN_ROLES.get(role_id)):
            set_built_in = self.set_user_role if user_id else self.set_group_role
            await set_built_in(user_id or group_id, scope, role, present=present)
            return
        name = (await self._identity.registry(fresh=True)).role_name(role_id)
        listed = None if scope == SYSTEM else await self._projects.register(scope)
        if present:
            self._identity.require_format_3("custom roles and roles for the system")
        one, where = ExtraAssignment(scope, role_id), "for the system" if scope == SYSTEM else f"in {scope}"
        absent = f"{user_id or 'the group'} was not given the role {name} {where}"

        def changed_group(registry: Registry) -> Group:
            if listed is not None:
                _check_project(registry, listed, present)
            group = registry.group(group_id)
            return replace(group, extra=_toggled(group.extra, one, present, absent))

        def changed_user(record: UserRecord) -> UserRecord:
            return with_profile(record, extra=_toggled(record.profile.extra, one, present, absent))

        if user_id:
            await self._change_user_roles(user_id, listed, changed_user, present)
        else:
            await self._save(group_id, changed_group)

    async def grants(self, *, effective: bool = False) -> list[Grant]:
        """The assignments of built-in roles in projects; see `all_grants`."""
        return [
            Grant(scope, BUILT_IN_ROLES[role_id], user, group)
            for scope, role_id, user, group in await self.all_grants(effective=effective)
            if scope != SYSTEM and role_id in BUILT_IN_ROLES
        ]

    async def all_grants(self, *, effective: bool = False) -> list[AnyGrant]:
        """`grants_in` the current users and registry."""
        return grants_in(await self._identity.users.all(), await self._identity.registry(fresh=True), effective)

    async def create_credential(
        self, user: User, name: str, role: ProjectRole | None = None, secret: str | None = None, **details: Any
    ) -> tuple[ApplicationCredential, str]:
        """An application credential for the project that `user` is logged in to, and its secret.

        `details` are `description`, `expires_s`, `unrestricted` and `custom_roles`.
        Without any role it gets all of the user's.
        """
        identity = self._identity
        custom = tuple(details.pop("custom_roles", ()))
        if role is None and not custom:
            role, custom = user.role, tuple(user.custom_roles or ())
        if user.role is None or not {role or user.role, *custom}.issubset(user.role_ids):
            raise InvalidUser(f"{user.name} does not have all of these roles in {user.project}")
        key, role = new_credential_id(identity, user.full_name), role or ProjectRole.GUEST
        new = ApplicationCredential(id=key, name=name, project=user.project, role=role, custom_roles=custom, **details)
        check_label(name, "name")
        check_text(new.description, "description")
        if new.expires_s and new.expires_s <= identity.clock():
            raise InvalidUser("the application credential would have expired already")
        secret = secret or identity.random_bytes(32).hex()
        salt, hashed = await identity.hash_password(secret)
        new = replace(new, salt=salt.hex(), secret_hash=hashed.hex())

        def add(record: UserRecord) -> UserRecord:
            check_stamp(record, user.stamp)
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


def grants_in(records: Sequence[UserRecord], registry: Registry, effective: bool) -> list[AnyGrant]:
    """All assignments, by scope. With `effective`, those of a group are listed for each of its members."""
    found = [AnyGrant(*one, record) for record in records for one in given_to(record.profile, registry)]
    members: dict[str, list[UserRecord | None]] = {}
    for record in records:
        for key in record.profile.groups:
            members.setdefault(key, []).append(record)
    for group in registry.groups.values():
        holders = members.get(group.id, []) if effective else [None]
        found += [AnyGrant(*one, record, group) for one in given_to(group, registry) for record in holders]
    return sorted(found, key=lambda grant: grant.scope)


def given_to(holder: Profile | Group, registry: Registry) -> list[tuple[str, str]]:
    """The scope and role ID of each assignment that a user or a group has itself."""
    return [(scope, role_id) for scope, role_id in (*holder.assignments, *holder.extra) if registry.has_role(role_id)]


def _check_project(registry: Registry, project: Project, adds: bool) -> None:
    """Check that a group's roles in the project may change. They can be taken away during its deletion too."""
    current = registry.current(project)
    if adds:
        current.check_not_deleting()


def _with_user_name(registry: Registry, user: User, name: str) -> Registry:
    others = {key: one for key, one in registry.user_names.items() if key != user.full_name}
    own = {} if name == user.name else {user.full_name: UserName(name, user.created_us)}
    return replace(registry, user_names=others | own)


def _toggled(items: tuple[T, ...], item: T, present: bool, absent: str) -> tuple[T, ...]:
    """The items with or without one. Removing what is not there raises NotFound(absent)."""
    if present:
        return items if item in items else (*items, item)
    if item not in items:
        raise NotFound(absent)
    return tuple(one for one in items if one != item)
