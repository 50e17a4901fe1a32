"""Creating, changing and deleting domains and projects. Callers check that an administrator asks.

Problem: an owner's requests don't read the registry, and version 0.1 does not know it. Disabling a project must stop
them all the same.

Idea: the records of the project's home users are marked `suspended` before the registry changes, and unmarked only after
it has changed back. The mark sends this version to the registry and hides the user from version 0.1.

Invariants:
- A change that is interrupted gives nobody more rights than before, and repeating it finishes it.
- A new project inherits no role, key, ACL, bucket or remote from a deleted one of the same name.
- A change of the registry or of a role applies to the generation of the project that `register` returned, or fails.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from proxy.identity.attributes import with_changes
from proxy.identity.directory_store import read_directory
from proxy.identity.identity import Identity
from proxy.identity.profiles import DEFAULT_DOMAIN, DEFAULT_PROJECT, LDAP_DOMAIN
from proxy.identity.project_roles import Change, take
from proxy.identity.registry import Domain, Project, Registry
from proxy.identity.users import (
    Conflict,
    Forbidden,
    InvalidUser,
    NotFound,
    UnknownUser,
    UserRecord,
    check_label,
    check_name,
    check_text,
    domain_home,
    with_keys,
    with_profile,
)
from proxy.store.bucket_settings.site_rules import DATABASES_REMOTE
from proxy.store.listings.accounts import ACCOUNT_ACL
from proxy.store.model import AccountDeleted, ListedContainer, ListQuery, NoSuchAccount, Unavailable
from proxy.store.names import SERVICE_PREFIX, accounts_of
from proxy.store.records.stored import StoredRecords
from ringstead_common.control_characters import C0, has_control

TAGS_MAX: Final = 80
NAME_CHARS_MAX: Final = 64
"""For new names of projects and domains, as in Keystone. Longer ones that exist keep working."""


class Projects:
    """Methods raise NotFound, Conflict, Forbidden, InvalidUser and Unavailable."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity

    async def all(self) -> list[Project]:
        """All projects, by name."""
        registry = await self._identity.registry(fresh=True)
        return projects_in(await self._identity.users.all(), registry)

    async def get(self, name: str) -> Project:
        if not await self._identity.users.has_project(name):
            raise NotFound(f"there is no project {name!r}")
        return (await self._identity.registry(fresh=True)).project(name)

    async def create(self, project: Project) -> Project:
        """Create a project without users."""
        _check(project)
        self._check_lines(project.description)
        _check_new_name(project.name)
        await self._drop_orphaned_roles(project.name)
        exists = await self._identity.users.has_project(project.name)

        def add(registry: Registry) -> Registry:
            _check_free(registry, project.name, exists)
            domain = registry.domain(project.domain).id
            return _with(registry, replace(project, domain=domain, generation=registry.deletion_count, deleting=False))

        return (await self._change(add)).project(project.name)

    async def update(self, name: str, **changes: Any) -> Project:
        """Change `description`, `enabled`, `tags` or `attributes`, and rename it to `new_name`.

        If one is refused, nothing changes. Enabling a project cancels its unfinished deletion.
        """
        new_name = changes.pop("new_name", None)
        _check(with_changes(await self.get(name), changes))
        self._check_lines(changes.get("description", ""))
        project = await self.register(name)
        if new_name is not None:
            await self._rename(project, new_name)
        return (await self._change(partial(_updated, project, changes))).project(name)

    def _check_lines(self, description: str) -> None:
        """Release 0.3 would refuse every later change of such a project."""
        if has_control(description, C0):
            self._identity.require_format_4("descriptions with line breaks or tabs")

    async def set_tag(self, name: str, tag: str, *, present: bool) -> None:
        """Add one tag to a project, or remove it."""
        listed = await self.register(name)

        def change(registry: Registry) -> Registry:
            project = registry.current(listed)
            if not present and tag not in project.tags:
                raise NotFound(f"project {name} has no tag {tag!r}")
            tags = tuple(one for one in dict.fromkeys((*project.tags, tag)) if present or one != tag)
            _check(replace(project, tags=tags))
            return _with(registry, replace(project, tags=tags))

        await self._identity.change_registry(change)

    async def rename(self, project_id: str, name: str) -> Project:
        """Give a project another name. Its ID stays, and no other project can take that as its name."""
        return await self._rename(await self.register(project_id), name)

    async def _rename(self, listed: Project, name: str) -> Project:
        project_id = listed.name
        if listed.current_name == name:
            return listed
        if project_id == DEFAULT_PROJECT:
            raise Conflict(f"the project {project_id} is built in and can't be renamed")
        if name != project_id:
            _check_new_name(name)
        self._identity.require_format_3("new names of projects")
        exists = await self._identity.users.has_project(name)

        def renamed(registry: Registry) -> Registry:
            project = registry.current(listed)
            if name not in (project_id, project.current_name):
                _check_free(registry, name, exists)
            return _with(registry, replace(project, renamed_to="" if name == project_id else name))

        return (await self._identity.change_registry(renamed)).project(project_id)

    async def register(self, name: str) -> Project:
        """List a project in the registry, so that it outlasts its users and has a generation."""
        before = await self._identity.users.registry.read()
        project = before.project(name)
        if name not in before.projects:
            await self.get(name)

        def add(registry: Registry) -> Registry:
            if name in before.projects:
                return registry
            if registry.project(name).generation != project.generation:
                raise Conflict(f"project {name} may have been deleted meanwhile; try again")
            return _with(registry, registry.project(name))

        return (await self._identity.change_registry(add)).current(project)

    async def current(self, project: Project) -> Project:
        """A project that `register` returned, as it is now. Raises NotFound if it was deleted since."""
        return (await self._identity.users.registry.read()).current(project)

    async def takes_grants(self, project: Project) -> bool:
        """Whether the deletion of a project that `register` returned has not begun."""
        with suppress(NotFound):
            return not (await self.current(project)).deleting
        return False

    async def check_deletable(self, name: str) -> None:
        """Check that the object store holds nothing of the project.

        Raises Conflict, or Unavailable if that is not certain.
        """
        store = self._identity.store
        if (await self.get(name)).name == DEFAULT_PROJECT:
            raise Conflict(f"the project {name} is built in and can't be deleted")
        if (await read_directory(store, name)).entities:
            raise Conflict(f"project {name} still has IAM users, roles or policies; delete them first")
        for account in accounts_of(name):
            with suppress(NoSuchAccount, AccountDeleted):
                page = await store.list_containers(account, ListQuery(limit=1))
                if page.items:
                    where = f" in the account {account}" if account.startswith(SERVICE_PREFIX) else ""
                    first = page.items[0]
                    is_database = isinstance(first, ListedContainer) and first.name.startswith(b"database-")
                    how = ". `ringstead database purge` deletes a database's backups" if is_database else ""
                    raise Conflict(f"project {name} still has buckets{where}; delete them first{how}")
                if page.account.consistency.degraded:
                    raise Unavailable(f"too few devices answer to show that project {name} has no buckets; retry")

    async def delete(
        self,
        name: str,
        clear_cloud: Callable[[], Awaitable[object]] | None = None,
        close_remotes: Callable[[StoredRecords, str], Awaitable[None]] | None = None,
    ) -> None:
        """Delete an empty project with its assignments, keys and credentials. The caller checks the cloud's resources.

        `clear_cloud` removes what the cloud has granted to the project, and raises if the project has resources there.
        `close_remotes` is the function in `proxy.sites.registry`, which stands above this package.
        """
        project = await self.register(name)
        await self.check_deletable(name)
        if is_marked := self._identity.can_fence():
            await self._identity.change_registry(lambda old: _with(old, replace(old.current(project), deleting=True)))
            await self._clear_cloud(project, clear_cloud)
        await self._clear_accounts(project)
        await self._clear_users(project)
        await self.check_deletable(name)  # its users could create buckets and servers until now
        await self._clear_cloud(project, clear_cloud)
        if close_remotes is not None and is_marked:  # earlier data formats have no remotes
            await self.current(project)
            await close_remotes(self._identity.store.records, name)
        await self._change(partial(_unlisted, project))
        if clear_cloud is not None and not is_marked:
            await clear_cloud()

    async def _clear_cloud(self, project: Project, clear: Callable[[], Awaitable[object]] | None) -> None:
        if clear is not None:
            await self.current(project)
            await clear()

    async def _clear_accounts(self, project: Project) -> None:
        store = self._identity.store
        for account in accounts_of(project.name):
            with suppress(NoSuchAccount, AccountDeleted):
                metadata = (await store.head_account(account)).metadata  # has the keys of temporary URLs
                if cleared := {
                    key: "" for key in metadata if key.startswith("meta:") or key in (ACCOUNT_ACL, DATABASES_REMOTE)
                }:
                    await self.current(project)
                    await store.update_account(account, cleared)

    async def _clear_users(self, project: Project) -> None:
        users, clear = self._identity.users, partial(_without_project, project.name)
        for listed in await users.all():
            with suppress(UnknownUser):
                record = await users.read(listed.user.full_name, final=True)  # a failed grant must not appear later
                if record.user.iam is None and clear(record) != record:
                    await take(self._identity, record.user.full_name, partial(self.current, project), clear)

    async def _drop_orphaned_roles(self, name: str) -> None:
        """Remove the users' roles in a project that is gone. Raises Conflict if it exists.

        Before data format 3, a grant could outlast its project.
        """
        users = self._identity.users

        async def check_absent() -> None:
            _check_free(await users.registry.read(), name, await users.has_project(name))

        for record in await users.all():
            if record.profile.direct_role(name):
                with suppress(UnknownUser):
                    await take(self._identity, record.user.full_name, check_absent, partial(_without_project, name))

    async def create_domain(self, name: str, description: str = "", enabled: bool = True, **details: Any) -> Domain:
        """Create a domain. The one named `ldap` gets its users from the LDAP server."""
        domain_id = LDAP_DOMAIN if name.lower() == LDAP_DOMAIN else self._identity.random_bytes(8).hex()
        domain = with_changes(Domain(domain_id, name, description, enabled), details)

        def add(registry: Registry) -> Registry:
            if domain.id in registry.domains:
                raise Conflict(f"there is a domain {name} already")
            return _with_domain(registry, domain)

        await self._identity.change_registry(add)
        return domain

    async def update_domain(self, domain_id: str, /, **changes: Any) -> Domain:
        """Change `name`, `description`, `enabled` or `attributes`."""
        registry = await self._change(lambda old: _with_domain(old, with_changes(old.domain(domain_id), changes)))
        return registry.domain(domain_id)

    async def delete_domain(self, domain_id: str) -> None:
        """Delete a domain that is disabled and empty."""
        of_users = {record.profile.domain for record in await self._identity.users.all()}

        def remove(registry: Registry) -> Registry:
            domain = registry.domain(domain_id)
            if domain.enabled:
                raise Forbidden(f"domain {domain.name} is enabled; disable it first")
            used = {one.domain for one in registry.projects.values()} | {one.domain for one in registry.groups.values()}
            if domain.id in used | of_users:
                raise Conflict(f"domain {domain.name} still has users, groups or projects; delete them first")
            return replace(registry, domains={key: one for key, one in registry.domains.items() if one != domain})

        await self._identity.change_registry(remove)

    async def _change(self, change: Callable[[Registry], Registry]) -> Registry:
        """Change the registry in a way that may disable or enable projects."""
        before = await self._identity.registry(fresh=True)
        await self._mark_users(partial(_marked_early, (before, change(before))))
        after = await self._identity.change_registry(change)
        latest = None
        while latest != (latest := await self._identity.registry(fresh=True)):  # somebody may have changed it back
            await self._mark_users(partial(_marked, (latest,)))
        return after

    async def _mark_users(self, change: Change) -> None:
        """Set `suspended` of all users. For those who get it, a failed write that is not seen now must not appear later."""
        users = self._identity.users
        for listed in await users.all():
            with suppress(UnknownUser):
                name = listed.user.full_name
                record = await users.read(name, final=True) if change(listed).profile.suspended else listed
                if record.user.iam is None and change(record) != record:
                    await self._identity.change_profile(name, change)


def projects_in(records: Iterable[UserRecord], registry: Registry) -> list[Project]:
    """The projects that are listed or exist through these users, by name."""
    names = {one.project for record in records for one in record.profile.assignments}
    return [registry.project(name) for name in sorted(names.union(registry.projects, [DEFAULT_PROJECT]))]


def _updated(listed: Project, changes: dict[str, Any], registry: Registry) -> Registry:
    project = with_changes(registry.current(listed), changes)
    if project.deleting and changes.get("enabled"):  # the new generation stops a deletion that is still running
        registry = replace(registry, deletion_count=registry.deletion_count + 1)
        project = replace(project, deleting=False, generation=registry.deletion_count)
    return _with(registry, project)


def _unlisted(project: Project, registry: Registry) -> Registry:
    """The registry without a project and its groups' roles. Release 0.2 knows neither the mark nor the count."""
    count = registry.deletion_count + (1 if registry.current(project).deleting else 0)
    groups = {
        key: replace(
            group,
            assignments=tuple(one for one in group.assignments if one.project != project.name),
            extra=tuple(one for one in group.extra if one.scope != project.name),
        )
        for key, group in registry.groups.items()
    }
    projects = {key: one for key, one in registry.projects.items() if key != project.name}
    return replace(registry, projects=projects, groups=groups, deletion_count=count)


def _marked(registries: tuple[Registry, ...], record: UserRecord) -> UserRecord:
    suspended = not all(registry.is_project_enabled(record.user.home) for registry in registries)
    return record if suspended == record.profile.suspended else with_profile(record, suspended=suspended)


def _marked_early(registries: tuple[Registry, ...], record: UserRecord) -> UserRecord:
    """Mark a user as suspended before the registry is written, if `registries` demand that.

    Nobody is unmarked yet: `registries` may be stale, and the write may fail.
    """
    return record if record.profile.suspended else _marked(registries, record)


def _without_project(name: str, record: UserRecord) -> UserRecord:
    keys = tuple(pair for pair in record.secret_keys if record.project_of(pair[0]) != name)
    return with_profile(replace(with_keys(record, keys), stored_profile=record.profile.without_project(name)))


def _with(registry: Registry, project: Project) -> Registry:
    return replace(registry, projects={**registry.projects, project.name: project})


def _with_domain(registry: Registry, domain: Domain) -> Registry:
    check_label(domain.name, "domain name")
    if domain.id not in registry.domains or registry.domains[domain.id].name != domain.name:
        _check_length(domain.name, "domain")
    check_text(domain.description, "description")
    if domain.id == DEFAULT_DOMAIN and (domain.name != "Default" or not domain.enabled):
        raise Conflict("the default domain can't be renamed or disabled")
    if any(
        one.id != domain.id and domain.name.lower() in (one.id, one.name.lower()) for one in registry.domains.values()
    ):
        raise Conflict(f"there is a domain {domain.name} already")
    return replace(registry, domains={**registry.domains, domain.id: domain})


def _check_length(name: str, noun: str) -> None:
    if len(name) > NAME_CHARS_MAX:
        raise InvalidUser(f"a {noun}'s name has at most {NAME_CHARS_MAX} characters; choose a shorter one")


def _check_new_name(name: str) -> None:
    _check_length(name, "project")
    check_name(name, "project")
    if name.startswith(domain_home("")):
        raise InvalidUser("a project's name can't begin with @")


def _check_free(registry: Registry, name: str, is_id: bool) -> None:
    """Clients try a name as an ID first, so a name that is another project's ID would send them to that project."""
    if renamed_to := registry.project(name).renamed_to:
        raise Conflict(f"{name} is still the ID of project {renamed_to}; choose another name")
    if is_id or name in registry.projects or registry.project_named(name) != name:
        raise Conflict(f"there is a project {name} already")


def _check(project: Project) -> None:
    check_name(project.name, "project")
    check_text(project.description, "description")
    if len(project.tags) > TAGS_MAX or any("," in tag or "/" in tag for tag in project.tags):
        raise InvalidUser(f"a project has at most {TAGS_MAX} tags, without commas or slashes")
    for tag in project.tags:
        check_label(tag, "tag")
