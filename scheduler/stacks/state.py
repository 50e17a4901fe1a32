"""A stack's rows, unsealed: what the planner compares a template with, and what the engine changes.

Problem: a replacement needs the old and the new resource at once, and a signal can arrive while the engine changes a row.

Idea: a row is one *creation* of a resource, and is a `Node` in memory. During a replacement a name has several creations,
of which one is current. A nested stack has no row of its own: its id is that of the resource that it is. So one `Tree`
holds a root stack with all that is nested in it.

Invariants:
- A row has two sealed columns. The engine writes its `State`. The resource's type writes its `data`, also during signals.
- A column is sealed with its name and its row's id, so it opens in no other place.
- A `State` of another release can be read. Unknown fields are left out, and missing ones get their defaults.
"""

from __future__ import annotations

import re
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import partial
from typing import Any, Literal, TypeVar

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.applications.stack_source import StackSource
from scheduler.records.applications.stacks import STACK_TYPE, StackRecord, StackResourceRecord, StackSourceRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.requests.base import Request
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.hot.definition import Identity
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.schema import Values
from scheduler.stacks.hot.sizes import json_pieces
from scheduler.stacks.resource_type import Outcome, ResourceFailed, ResourceType
from scheduler.stacks.sealing import Opener, Sealer, with_changes

T = TypeVar("T")
Ask = Callable[[Request[Any]], Awaitable[Any]]


@dataclass(frozen=True)
class State:
    """The sealed part of a resource's row.

    phase           `new` until its first request may have been sent
    properties      those of its creation, or of the last update that succeeded
    secret          the names of the properties to hide
    fault, stale    see `planning.changes.Existing`
    drifted         the properties that the last check has found changed
    is_marked       a user has set the fault, so no check clears it
    output_errors   of a nested template, by output
    created_by      the number of the operation that created it; 0 for a signal, and -1 if no rollback may take it
    requires        the names that it depends on
    needs           the ids that it uses, which are deleted after it
    needed          the ids that it used before an update; leftovers may still use them through it
    hooks_reached   as `OPERATION HOOK`, so that a restart does not pause at a cleared hook again
    is_released     `release` may have run, and `reclaim` has not
    keeps_data      a scaling group that keeps the data of the members that leave; see `planning/departures.py`
    is_kept         it has outlived its member, and is in the root stack without being in the template
    key_marks       the cluster key under which each secret got its value; see `engine/secret_ages.py`

    `has_deletion_policy` says that the template names the policy, even if it is the default.
    """

    phase: Literal["new", "creating", "created", "deleting"] = "new"
    properties: Values = field(default_factory=dict, repr=False)
    metadata: Values = field(default_factory=dict, repr=False)
    update_policy: Values = field(default_factory=dict)
    deletion_policy: str = "Delete"
    external_id: str = ""
    secret: Sequence[str] = ()
    fault: str = ""
    stale: Sequence[str] = ()
    drifted: Sequence[str] = ()
    is_marked: bool = False
    attributes: Values = field(default_factory=dict, repr=False)
    output_errors: Mapping[str, str] = field(default_factory=dict)
    physical_id: str = ""
    reference: Any = field(default=None, repr=False)
    created_by: int = 0
    requires: Sequence[str] = ()
    needs: Sequence[str] = ()
    needed: Sequence[str] = ()
    hooks: Sequence[str] = ()
    hooks_reached: Sequence[str] = ()
    is_released: bool = False
    has_deletion_policy: bool = False
    keeps_data: bool = False
    is_kept: bool = False
    key_marks: Mapping[str, str] = field(default_factory=dict)

    def as_stored(self) -> Values:
        """Return the JSON value that is sealed."""
        return {name: value for name, value in vars(self).items() if value or name != "key_marks"}


class _NestedTemplate(ResourceType):
    name = STACK_TYPE
    properties = None


NESTED_TEMPLATE: ResourceType = _NestedTemplate()
"""Stands for the type of a nested template. It does nothing itself."""


@dataclass(eq=False)
class Node:
    """One creation of a resource. The engine replaces its parts, and never changes one in place."""

    record: StackResourceRecord
    state: State = field(default_factory=State)
    data: Values = field(default_factory=dict, repr=False)

    @classmethod
    def open(cls, opener: Opener, record: StackResourceRecord) -> Node:
        """Unseal a row, and return its node. Fields of the state that this release does not know are left out."""
        stored = opener.open(state_place(record.id), record.sealed)
        state = State(**{key: each for key, each in stored.items() if key in State.__dataclass_fields__})
        data = opener.open(_data_place(record.id), record.sealed_data)
        return cls(replace(record, sealed=None, sealed_data=None), state, data)

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def name(self) -> str:
        return self.record.name

    @property
    def is_nested(self) -> bool:
        """Whether it is a nested template or a group."""
        return bool(self.record.nested_name)

    @property
    def is_own(self) -> bool:
        """Whether taking it out of the stack deletes it."""
        return self.state.phase != "new" and not self.state.external_id and self.state.deletion_policy != "Retain"

    @property
    def type(self) -> ResourceType:
        """The type that implements it. Raises ResourceFailed if this release lacks that."""
        kind = self.record.kind
        found = NESTED_TEMPLATE if kind == STACK_TYPE else resource_types().get(kind)
        if found is None:
            raise ResourceFailed(f"this controller's release has no type {kind}; upgrade it")
        return found

    @property
    def is_usable(self) -> bool:
        """Whether it is the current creation of its name, and is complete."""
        return self.record.is_current and self.state.phase == "created"

    @property
    def properties(self) -> Values:
        """Its recorded properties, with the defaults of those that a later release has added."""
        known = self.type.properties or {}
        defaults = {name: each.default for name, each in known.items()}
        return defaults | dict(self.state.properties)

    @property
    def signal_secret(self) -> str:
        """The secret of the signal URL that it was given; empty if it has none."""
        kind = resource_types().get(self.record.kind)
        if kind is None or not kind.signal_url_attribute:
            return ""
        url = self.state.attributes.get(kind.signal_url_attribute) or ""
        return str(url).rpartition("/")[2]

    @property
    def outcome(self) -> Outcome:
        """Its attributes, physical id and reference, as of its last creation or update."""
        return Outcome(self.state.attributes, self.state.physical_id, self.state.reference)


class Tree:
    """A root stack with the resources of all its nested stacks."""

    def __init__(self, stack: StackRecord, secrets: PoolSecrets, nodes: Iterable[Node] = ()) -> None:
        self.stack = stack
        self.secrets = secrets
        self.nodes: dict[str, Node] = {}
        self._names: dict[str, dict[str, list[Node]]] = defaultdict(dict)
        for node in nodes:
            self.add(node)

    @classmethod
    def read(cls, connection: Connection, secrets: PoolSecrets, stack: StackRecord) -> Tree:
        """Read and unseal all rows of a root stack. `Scopes.tree` does the unsealing outside the transaction instead."""
        return SealedTree(connection, secrets, stack).open()

    @classmethod
    def read_above(cls, connection: Connection, secrets: PoolSecrets, stack: StackRecord, node_id: str) -> Tree:
        """Read a partial tree: only one resource, and the nested stacks around it."""
        tree = cls(stack, secrets)
        while node_id != stack.id:
            record = store.get(connection, StackResourceRecord, node_id)
            tree.add(Node.open(Opener(connection, secrets, (record.sealed, record.sealed_data)), record))
            node_id = record.stack_id
        return tree

    def add(self, node: Node) -> None:
        self.nodes[node.id] = node
        self._names[node.record.stack_id].setdefault(node.name, []).append(node)

    def remove(self, node: Node) -> None:
        del self.nodes[node.id]
        self._names[node.record.stack_id][node.name].remove(node)

    def creations(self, stack_id: str, name: str) -> list[Node]:
        """Return the nodes of a name in one stack: the current one, and the replaced ones that are not deleted yet."""
        return list(self._names[stack_id].get(name, ()))

    def current(self, stack_id: str, name: str) -> Node | None:
        """Return the creation that a name now stands for in one stack, complete or not; None if there is none."""
        return next((each for each in self.creations(stack_id, name) if each.record.is_current), None)

    def children(self, stack_id: str) -> list[Node]:
        """Return all nodes directly in one root or nested stack, the replaced ones too."""
        return [node for nodes in self._names.get(stack_id, {}).values() for node in nodes]

    def kept(self) -> list[Node]:
        """Return the resources that have outlived their members of scaling groups."""
        return [each for each in self.children(self.stack.id) if each.state.is_kept]

    def adopted(self) -> list[Node]:
        """Return the kept resources that the stack also has as external ones. It must not delete them."""
        external = [each.state for each in self.nodes.values() if each.is_usable and each.state.external_id]
        # An `external_id` may be a name, or the beginning of an id.
        ids = {each.external_id for each in external} | {str(each.attributes.get("id")) for each in external}
        return [each for each in self.kept() if each.state.physical_id in ids]

    def deleted_with(self, node: Node) -> Iterator[Node]:
        """Yield what removing this node would delete: itself and all inside it, unless retained or external."""
        if node.is_own:
            yield node
            for child in self.children(node.id):
                yield from self.deleted_with(child)

    def lineage(self, node_id: str) -> list[Node]:
        """Return the nested stacks around a resource from the outside in, and then the resource. Empty for the root."""
        node = self.nodes.get(node_id)
        return [*self.lineage(node.record.stack_id), node] if node else []

    def path(self, node: Node) -> str:
        """Return a resource's name after those of the nested stacks around it, such as `web/0/server`."""
        return "/".join(each.name for each in self.lineage(node.id))

    def stack_name(self, stack_id: str) -> str:
        return self.stack.name if stack_id == self.stack.id else self.nodes[stack_id].record.nested_name

    def identity(self, stack_id: str) -> Identity:
        """Return the id, name and project of a root or nested stack, which its template has as pseudo parameters."""
        return Identity(stack_id, self.stack_name(stack_id), self.stack.project)

    def default_name(self, record: StackResourceRecord) -> str:
        """Return the name in the cloud of a resource that its template does not name: `STACK-PATH-SUFFIX`.

        It has at most 63 characters, in lower case. The suffix is the end of the resource's id.
        """
        names = [self.stack.name, *(each.name for each in self.lineage(record.stack_id)), record.name]
        words = "-".join(re.findall("[a-z0-9]+", " ".join(names).lower()))
        short = words if len(words) <= 50 else f"{words[:20].rstrip('-')}-{words[-29:].lstrip('-')}"
        return f"{short}-{record.id[-12:]}"


class SealedTree:
    """The rows of a root stack as one transaction has read them."""

    def __init__(self, connection: Connection, secrets: PoolSecrets, stack: StackRecord) -> None:
        self._stack = stack
        self._secrets = secrets
        self._records = store.all_of(connection, StackResourceRecord, root_id=stack.id)
        columns = (column for each in self._records for column in (each.sealed, each.sealed_data))
        self._opener = Opener(connection, secrets, columns)

    def open(self, only: Callable[[StackResourceRecord], bool] = lambda _: True) -> Tree:
        """Unseal the rows, and return their tree. Those that `only` rejects get an empty state. Large data is left out."""
        tree = Tree(self._stack, self._secrets)
        for record in paced(self._records):
            kind = resource_types().get(record.kind)
            if not only(record):
                record = replace(record, sealed=None, sealed_data=None)
            elif kind and kind.has_large_data:
                record = replace(record, sealed_data=None)
            tree.add(Node.open(self._opener, record))
        return tree


class RecordedResource:
    """The `Resource` of a node, for `observe`, `demand` and `data_at_risk`."""

    def __init__(self, tree: Tree, node: Node, ask: Ask, properties: Values | None = None) -> None:
        self.tree = tree
        self.node = node
        self._ask = ask
        self.id = node.state.external_id or node.id
        self.name = node.name
        self.stack_id = node.record.stack_id
        self.stack_name = tree.stack_name(self.stack_id)
        self.project = tree.stack.project
        self.default_name = tree.default_name(node.record)
        self.data = node.data
        self.properties = node.properties if properties is None else properties

    async def ask(self, request: Request[T]) -> T:
        """Send a request to the cloud, and return its answer. Raises ServiceError."""
        answer: T = await self._ask(request)
        return answer

    def part_id(self, key: str) -> str:
        """Return the UUID of one of this resource's parts. It follows from the resource's id and the key."""
        return str(uuid.uuid5(uuid.NAMESPACE_OID, f"{self.id} {key}"))

    def is_protected(self, other_id: str) -> bool:
        """Tell whether the stack must not delete that other resource: it is external, or has a policy other than `Delete`.

        The policies of the nested stacks around it count too, unless this resource is also in them.
        """
        if lineage := self.tree.lineage(other_id):
            own = self.tree.lineage(self.node.id)
            return any(each.state.deletion_policy != "Delete" for each in lineage if each not in own)
        return any(each.state.external_id == other_id for each in self.tree.nodes.values())

    @property
    def service_url(self) -> str:
        return self.tree.stack.api_url.removesuffix("/orchestration")


def reference_digest(secrets: PoolSecrets, project: str, reference: object) -> str:
    """Return the keyed digest by which a resource is found from its reference, which may be a secret.

    It includes the project, so a lookup can't find another project's resource.
    """
    return secrets.digest(_reference_text(project, reference))


def known_reference_digests(secrets: PoolSecrets, project: str, reference: object) -> list[str]:
    """Return what `reference_digest` gives under each cluster key. A row keeps the digest of its last change."""
    return secrets.known_digests(_reference_text(project, reference))


def _reference_text(project: str, reference: object) -> str:
    return f"reference {project}/{reference}"


def state_place(resource_id: str) -> str:
    """Return the label under which a resource's state is sealed, so that it opens in no other row or column."""
    return f"state of resource {resource_id}"


def _data_place(resource_id: str) -> str:
    """Return the label under which a resource's data is sealed, so that it opens in no other row or column."""
    return f"data of resource {resource_id}"


def change_state(connection: Connection, secrets: PoolSecrets, resource_id: str, **changes: Any) -> None:
    """Store small changes of a resource's `State`. Only for a stack on which no controller works."""
    column = store.get(connection, StackResourceRecord, resource_id).sealed
    sealed = with_changes(secrets, state_place(resource_id), column, changes)
    store.change(connection, StackResourceRecord, resource_id, sealed=sealed)


def data_opener(connection: Connection, secrets: PoolSecrets, record: StackResourceRecord) -> Callable[[], Values]:
    """Read what a resource's data needs, and return a function that unseals the data, also after the transaction."""
    opener = Opener(connection, secrets, [record.sealed_data])
    return partial(opener.open, _data_place(record.id), record.sealed_data)


def open_data(connection: Connection, secrets: PoolSecrets, record: StackResourceRecord) -> Values:
    """Return the unsealed data that a resource's type has saved."""
    return data_opener(connection, secrets, record)()


def merge_data(
    connection: Connection, secrets: PoolSecrets, resource_id: str, changes: Values, *, shares_texts: bool = False
) -> Values:
    """Store these keys of a resource's data, and return all of it."""
    record = store.get(connection, StackResourceRecord, resource_id)
    data = {**open_data(connection, secrets, record), **changes}
    sealer = Sealer(secrets, record.root_id)
    sealed = sealer.seal(_data_place(resource_id), data, shares_texts=shares_texts)
    sealer.store_texts(connection, sealed.texts)
    store.change(connection, StackResourceRecord, resource_id, sealed_data=sealed.column)
    return data


def add_source(connection: Connection, secrets: PoolSecrets, root_id: str, source_id: str, source: StackSource) -> None:
    """Seal a root stack's template, files, environments and parameters, and store them under `source_id`."""
    parts = {each.name: getattr(source, each.name) for each in fields(source)}
    sealed = secrets.seal_bytes(f"stack source {source_id}", b"".join(json_pieces(parts)))
    store.add(connection, StackSourceRecord(source_id, root_id, sealed))


def read_source(connection: Connection, secrets: PoolSecrets, source_id: str) -> StackSource:
    """Read and unseal what `add_source` has stored. Raises NoSuchRecord."""
    record = store.get(connection, StackSourceRecord, source_id)
    stored = secrets.open_json(f"stack source {source_id}", record.sealed)
    return StackSource(**stored | {"environments": tuple(stored["environments"])})
