"""How a node's agent calls the network agent, for what needs root. Import it late: it loads a part of the scheduler."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from ringstead.errors import RingsteadError
from ringstead.node.state import Node
from ringstead.settings.config import NETWORK_SOCKET
from scheduler.drivers.hypervisor import HypervisorError, Unreachable
from scheduler.libvirt.wire import UNIX, Access, Agent

CALL_S_MAX: Final = 8.0


@contextmanager
def network_agent(node: Node) -> Iterator[Agent]:
    path = node.settings.tables.get("compute", {}).get("network_socket") or NETWORK_SOCKET
    try:
        with trio.fail_after(CALL_S_MAX):
            yield Agent(node.member.name, f"{UNIX}{path}", Access(b""))
    except (Unreachable, trio.TooSlowError):
        raise RingsteadError(
            "its network agent does not answer; run `systemctl enable --now ringstead-network` there"
        ) from None
    except HypervisorError as error:
        raise RingsteadError(str(error)) from None
