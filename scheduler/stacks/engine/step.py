"""The `Step` that a resource type is given."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import Any, TypeVar

from sqlalchemy import Connection

from scheduler.networks.guest_services import read_settings
from scheduler.networks.operations.fabric import cluster_fabric, is_libvirt_only
from scheduler.records.key_marks import present_mark
from scheduler.stacks import signal_secrets
from scheduler.stacks.engine.members import read_members
from scheduler.stacks.engine.run import Run
from scheduler.stacks.engine.signals import by_reference
from scheduler.stacks.hot.definition import Evaluated
from scheduler.stacks.hot.schema import Member, Schema, Values
from scheduler.stacks.resource_type import MemberState, Outcome, ResourceFailed
from scheduler.stacks.state import Node, RecordedResource, data_opener, merge_data

T = TypeVar("T")


class RunningStep(RecordedResource):
    """The engine's `resource_type.Step`, which documents the methods. Without `wanted`, it has the recorded properties."""

    template_digest = ""

    def __init__(self, run: Run, node: Node, wanted: Evaluated | None = None) -> None:
        super().__init__(run.tree, node, partial(run.access.ask, node.id), wanted.properties if wanted else None)
        self.run = run
        self.operation = run.tree.stack.operation
        self.is_unattended = run.is_unattended
        self.is_rollback = run.is_rollback
        self.may_destroy_data = run.may_destroy(node)
        self.update_policy = (wanted or node.state).update_policy
        self.deletion_policy = node.state.deletion_policy
        group_ids = [each.id for each in run.tree.lineage(self.stack_id) if each.type.is_scaling_group]
        self.group_id = group_ids[-1] if group_ids else ""
        others = [each for each in run.tree.creations(self.stack_id, self.name) if each is not node]
        self.predecessor_id = others[0].id if others else ""
        self.predecessor_data = others[0].data if others else {}

    async def metadata_address(self, *, of_all_guests: bool) -> str:
        """Return the metadata service's address; empty unless it serves some of the cloud's guests, or all if asked."""
        pools = self.run.tools.pools
        is_served = is_libvirt_only(pools) if of_all_guests else cluster_fabric(pools) is not None
        return (await self.run.read(read_settings)).metadata_address if is_served else ""

    async def read_members(self, names: Collection[str] | None = None) -> Mapping[str, MemberState]:
        """Read the health and zones of this group's members from the cloud: those with these names, or all."""
        return await read_members(self.tree, self.id, self.ask, names)

    def signal_url(self) -> str:
        """Return the resource's signal URL. It has the recorded secret, or else a new one."""
        secret = self.node.signal_secret or self._new_signal_secret()
        return f"{self.tree.stack.api_url}/signal/{self.node.id}/{secret}"

    def _new_signal_secret(self) -> str:
        secrets = self.tree.secrets
        if self.run.tools.has_format_5() or present_mark(secrets.keys()):
            return signal_secrets.random_secret(secrets, self.node.id, self.random_bytes)
        return signal_secrets.derived_secret(secrets, self.node.id)

    def now_s(self) -> float:
        return self.run.tools.now_s()

    def random_bytes(self, count: int) -> bytes:
        return self.run.random_bytes(count)

    async def save(self, **data: Any) -> None:
        """Merge these keys into the resource's sealed data, and wait until that is committed."""
        shares_texts = self.run.tools.has_format_5()

        def merge(connection: Connection) -> None:
            # Also if this step is cancelled meanwhile, the node's next one must see it.
            self.node.data = merge_data(connection, self.tree.secrets, self.node.id, data, shares_texts=shares_texts)

        self.run.journal.write(merge)
        await self.run.journal.commit()
        self.data = self.node.data

    async def compute(self, work: Callable[[], T]) -> T:
        """Run pure work without holding up the event loop, and return its result."""
        return await self.run.compute(work)

    async def parse(self, function: Callable[..., T], *arguments: object, what: str) -> T:
        """Return the result of a module-level function, which runs in a worker process if it is expensive."""
        return await self.run.scopes.computing.parse(function, *arguments, project=self.project, what=what)

    async def until(self, poll: Callable[[], Awaitable[T | None]]) -> T:
        """Call `poll` with growing pauses until its result is not None, and return that."""
        return await self.run.until(poll)

    async def data_of(self, reference: str) -> Values:
        """Return the saved data of the project's stack resource that has this reference. Raises ResourceFailed."""
        secrets = self.tree.secrets

        def read(connection: Connection) -> Callable[[], Values] | None:
            record = by_reference(connection, secrets, self.project, reference)
            return None if record is None else data_opener(connection, secrets, record)

        open_data = await self.run.read(read)
        if open_data is None:
            raise ResourceFailed(f"no stack of this project has a resource {reference[:80]!r}; use `get_resource`")
        return await self.compute(open_data)

    async def apply_members(self, members: Mapping[str, Member | None]) -> Mapping[str, tuple[Schema, Outcome]]:
        """Fail with AssertionError. Only `ChangingStep` has the template that members need."""
        raise AssertionError("only a creation or an update has members")
