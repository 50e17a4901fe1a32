"""The marks of tasks (`scheduler.drivers.capabilities.MarkVerbs`), as keys of the pool's own `other_config`.

They are not on the VM: `VM.revert` would bring back old ones, and a deletion would remove them. XenAPI cannot replace a
key in one call, so each mark is a key of its own.

Only the role `pool-operator` may write there. With a lesser role the pool keeps no marks, and tasks run all the same.
Every write is tried, since a refusal may be passing and a role can be granted later. `ringstead status` shows `refusal`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import structlog

from scheduler.drivers.hypervisor import Gone
from scheduler.xen.api.errors import NotPermitted
from scheduler.xen.pool import tags
from scheduler.xen.pool.context import Context

log = structlog.get_logger("scheduler.xen")


class TaskMarks:
    """The `MarkVerbs` of one pool."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._pool_ref = ""
        self.refusal = ""

    async def read(self) -> Sequence[str]:
        if self._pool_ref:
            with suppress(Gone):  # the pool was set up anew
                config = await self._context.call("pool.get_other_config", self._pool_ref)
                return tags.task_marks({"other_config": config}, self._context.cluster)
        self._pool_ref, pool = next(iter((await self._context.follower.now()).table("pool").items()), ("", {}))
        return tags.task_marks(pool, self._context.cluster)

    async def write(self, mark: str, replaced: Sequence[str]) -> None:
        context = self._context
        try:
            await context.call("pool.add_to_other_config", self._pool_ref, tags.task_key(context.cluster, mark), "")
            for each in replaced:
                await context.call(
                    "pool.remove_from_other_config", self._pool_ref, tags.task_key(context.cluster, each)
                )
        except NotPermitted as error:
            if str(error) != self.refusal:
                event = "the pool keeps no marks of tasks; its user needs the role pool-operator"
                log.warning(event, pool=context.name, reason=str(error))
            self.refusal = str(error)
        else:
            if self.refusal:
                log.info("the pool keeps marks of tasks again", pool=context.name)
            self.refusal = ""
