"""Waiting for a guest's tools.

A pool plugs nothing into a fully virtualised guest, and does not move, suspend, shut down or reboot it, before it has seen
its tools: 10 to 60 seconds after a start (xapi, `xapi_vbd_helpers.ml` and `xapi_vm_lifecycle.ml`). What was asked for in
that time is no fault of anybody, so it is asked again until it works. A guest that has no tools never gets there: after
TOOLS_S_MAX it fails, and the message says what to do.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import WrongState

Result = TypeVar("Result")
NOT_SEEN: Final = frozenset({"VM_MISSING_PV_DRIVERS", "VM_LACKS_FEATURE"})
TOOLS_S_MAX: Final = 90.0
TOOLS_RETRY_S: Final = 1.0


async def once_tools_run(act: Callable[[], Awaitable[Result]], pool: str, otherwise: str) -> Result:
    """Do what needs the guest's tools, and try again for a while if the pool has not seen them yet.

    Raises WrongState. Its message offers `otherwise` as the way to do without them.
    """
    async for _ in polls(TOOLS_S_MAX - TOOLS_RETRY_S, TOOLS_RETRY_S):
        try:
            return await act()
        except WrongState as error:
            if error.code not in NOT_SEEN:
                raise
            code = error.code
    raise WrongState(
        f"pool {pool}: the server's guest tools have not been seen for {TOOLS_S_MAX:.0f} s ({code}):"
        f" install or start them in the guest, or {otherwise}",
        code,
    )
