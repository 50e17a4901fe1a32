"""The `Step` that a resource type is given."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import Any, TypeVar

from sqlalchemy import Connection

from scheduler.networks.guest_services import read_settings
from scheduler.networks.operations.fabric import cluster_fabric, is_libvirt_only
from scheduler.stacks.engine.members import read_members
from scheduler.stacks.engine.run import Run
from scheduler.stacks.engine.signals import by_reference
from scheduler.stacks.hot.definition import Evaluated
from scheduler.stacks.hot.schema import Member, Schema, Values
from scheduler.stacks.resource_type import MemberState, Outcome, ResourceFailed
from scheduler.stacks.state import Node, RecordedResource, data_opener, merge_data

T = TypeVar("T")


class RunningStep(RecordedResource):
    """Without `wanted`, it has the recorded properties."""

    template_digest = ""

    def __init__(self, run: Run, node: Node, wanted: Evaluated | None = None) -> None:
        super().__init__(run.tree, node, partial(run.access.ask, node.id), wanted.properties if wanted else None)
        self.run, self.is_unattended, self.may_destroy_data = run, run.is_unattended, run.may_destroy(node)
        self.update_policy, self.deletion_policy = (wanted or node.state).update_policy, node.state.deletion_policy
        self.operation = run.tree.stack.operation
        groups = [each.id for each in run.tree.lineage(self.stack_id) if each.type.is_scaling_group]
        self.group_id, self.is_rollback = groups[-1] if groups else "", run.is_rollback
        self.predecessor_id = next(
            (each.id for each in run.tree.creations(self.stack_id, self.name) if each is not node), ""
        )
        self.predecessor_data = run.tree.nodes[self.predecessor_id].data if self.predecessor_id else {}

    async def metadata_address(self, *, of_all_guests: bool) -> str:
        pools = self.run.tools.pools
        is_served = is_libvirt_only(pools) if of_all_guests else cluster_fabric(pools) is not None
        return (await self.run.read(read_settings)).metadata_address if is_served else ""

    async def read_members(self, names: Collection[str] | None = None) -> Mapping[str, MemberState]:
        return await read_members(self.tree, self.id, self.ask, names)

    def now_s(self) -> float:
        return self.run.tools.now_s()

    def random_bytes(self, count: int) -> bytes:
        return self.run.random_bytes(count)

    async def save(self, **data: Any) -> None:
        shares_texts = self.run.tools.has_format_5()

        def merge(connection: Connection) -> None:
            # Also if this step is cancelled meanwhile, the node's next one must see it.
            self.node.data = merge_data(connection, self.tree.secrets, self.node.id, data, shares_texts=shares_texts)

        self.run.journal.write(merge)
        await self.run.journal.commit()
        self.data = self.node.data

    async def compute(self, work: Callable[[], T]) -> T:
        return await self.run.compute(work)

    async def parse(self, function: Callable[..., T], *arguments: object, what: str) -> T:
        return await self.run.scopes.computing.parse(function, *arguments, project=self.project, what=what)

    async def until(self, poll: Callable[[], Awaitable[T | None]]) -> T:
        return await self.run.until(poll)

    async def data_of(self, reference: str) -> Values:
        secrets = self.tree.secrets

        def read(connection: Connection) -> Callable[[], Values] | None:
            record = by_reference(connection, secrets, self.project, reference)
            return None if record is None else data_opener(connection, secrets, record)

        if (open_data := await self.run.read(read)) is None:
            raise ResourceFailed(f"no stack of this project has a resource {reference[:80]!r}; use `get_resource`")
        return await self.compute(open_data)

    async def apply_members(self, members: Mapping[str, Member | None]) -> Mapping[str, tuple[Schema, Outcome]]:
        raise AssertionError("only a creation or an update has members")
