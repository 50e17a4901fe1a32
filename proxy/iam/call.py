"""What an IAM operation is given: its caller, its parameters, and the project's directory as it was just read.

Invariant: the caller's rights are decided on the very directory that the operation replaces. If somebody else changed it
meanwhile, `save` fails and the request starts again, so a right that was taken away is never used for a change.
"""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeVar

from proxy.access.conditions import Context
from proxy.access.identity_policy import verdict_of
from proxy.iam.protocol import IamError, Parameters, Result, Xml, check_limit, invalid
from proxy.identity.directory import Directory, Entity, Group, IamUser, ManagedPolicy, Provider, Role
from proxy.identity.directory_store import write_directory
from proxy.identity.identity import Identity
from proxy.identity.users import User
from proxy.store.store import ObjectStore

E = TypeVar("E", bound=Entity)

NOUNS: Final[dict[type[Entity], str]] = {
    IamUser: "User",
    Group: "Group",
    Role: "Role",
    ManagedPolicy: "Policy",
    Provider: "OpenIDConnectProvider",
}
"""What the names of operations, parameters and elements call each kind."""


def parameter_of(kind: type[Entity]) -> str:
    """The parameter that names an existing entity."""
    return NOUNS[kind] + ("Arn" if kind in (ManagedPolicy, Provider) else "Name")


def caller_arn(user: User) -> str:
    """What a caller is told their ARN is. Owners stand where AWS has an account's root user."""
    return f"arn:aws:iam::{user.project}:root" if user.iam is None else user.names[-1]


def denied(user: User, action: object, arn: str) -> IamError:
    """Return the error for a caller whose policies don't allow a request."""
    return IamError(
        "AccessDenied", f"User: {caller_arn(user)} is not authorized to perform: {action} on resource: {arn}"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """One attempt at an IAM operation. Its methods raise IamError."""

    user: User
    parameters: Parameters
    context: Context
    directory: Directory
    store: ObjectStore
    identity: Identity
    random_bytes: Callable[[int], bytes]

    @property
    def now_us(self) -> int:
        return int(self.context.now_s * 1_000_000)

    def require(self, arn: str, action: str = "") -> None:
        """Refuse unless the caller may do this operation, or another action, with a resource."""
        context = self.context._replace(action=action) if action else self.context
        if not verdict_of(self.user, context, arn).allowed:
            raise denied(self.user, context.action, arn)

    def look_up(self, kind: type[E]) -> tuple[E | None, str]:
        """The entity that the request names, and the ARN that it has or would have. A user is by default the caller."""
        parameter = parameter_of(kind)
        if parameter.endswith("Arn"):
            arn = self.parameters.text(parameter)
            return self.directory.by_arn(kind, arn), arn
        is_self = kind is IamUser and self.user.iam is not None and not self.user.iam.is_role
        name = self.parameters.name(parameter, self.user.name if is_self else None)
        found = self.directory.find(kind, name)
        return found, self.directory.arn(found or kind(name=name, id=""))

    def get(self, kind: type[E]) -> E:
        """The entity that the request names."""
        found, arn = self.look_up(kind)
        if found is None:
            hint = " Users made by `ringstead user add` are owners, not IAM users." if kind is IamUser else ""
            raise IamError("NoSuchEntity", f"The {kind.kind} {arn} cannot be found.{hint}")
        return found

    @property
    def is_about_owner(self) -> bool:
        """Whether one of the project's owners asks about themselves."""
        return self.user.iam is None and "UserName" not in self.parameters

    def proposed(self, kind: type[E]) -> E:
        """The entity that the request wants to create, with its name and path and a new id."""
        if kind is Provider:
            name = self.parameters.text("Url", chars_max=255).partition("://")[2].rstrip("/")
        else:
            name = self.parameters.name(f"{NOUNS[kind]}Name", chars_max=64 if kind in (IamUser, Role) else 128)
        id_ = kind.id_prefix + base64.b32encode(self.random_bytes(11)).decode()[:17]
        return kind(name=name, id=id_, path=self.parameters.path("Path"), created_us=self.now_us)

    async def save(self, entity: Entity, *, revokes: bool = False) -> None:
        """Store a new or changed entity. Raises as `write_directory`, too."""
        kind = type(entity)
        namesake = self.directory.find(kind, entity.name)
        _check_own(entity)
        if namesake is not None and namesake.id != entity.id:
            raise IamError("EntityAlreadyExists", f"The {kind.kind} {namesake.name} already exists.")
        changed = self.directory.with_(entity)
        check_limit(len(changed.all(kind)), kind.count_max, f"of the kind {kind.kind} in a project")
        await write_directory(self.store, changed, revokes=revokes)
        self.identity.forget_directory(self.directory)

    async def delete(self, entity: Entity) -> None:
        """Remove an entity. Raises as `write_directory`, too."""
        _check_own(entity)
        await write_directory(self.store, self.directory.without(entity), revokes=True)
        self.identity.forget_directory(self.directory)

    def listing(self, element: str, entities: Iterable[E], show: Callable[[E], Xml]) -> Result:
        """A page of the entities below the request's PathPrefix, by name."""
        prefix = self.parameters.text("PathPrefix", "/")
        below = (one for one in entities if one.path.startswith(prefix))
        page, more = self.parameters.page(below, lambda one: f"{one.name.lower()}!{one.id}")
        return {element: [show(one) for one in page], **more}


def _check_own(entity: Entity) -> None:
    if isinstance(entity, ManagedPolicy) and entity.built_in:
        raise invalid(f"{entity.name} is built in and can't be changed; create a policy of your own.")


class Operation(NamedTuple):
    """An operation, and what is checked before it runs."""

    run: Callable[[Call], Awaitable[Result | None]]
    about: type[Entity] | None
    """The caller needs the right for the entity of this kind that the request names; None: for the project."""
    parameters: str = ""
    """Those that it takes besides that entity's name, separated by spaces."""
    creates: bool = False
    """The entity is a new one. Its name is among `parameters`."""
    lists: str = ""
    """The kind of entities that it lists, as ARNs have it. A policy can allow that for a path."""
