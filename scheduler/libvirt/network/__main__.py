"""`python -m scheduler.libvirt.network STATE_FOLDER SOCKET [GROUP]` prints `ready` when it listens.

SIGTERM ends it for a restart, and its routers and load balancers stay. SIGINT makes it hand them to other hosts first.
"""

from __future__ import annotations

import signal
import sys
from functools import partial
from pathlib import Path

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.network.leases.runner import MakeSigner
from scheduler.libvirt.network.service import serve
from scheduler.libvirt.wire import first_error


async def _run(make_signer: MakeSigner | None, state_folder: str, socket_path: str, group: str = "") -> None:
    async with trio.open_nursery() as nursery:
        agent = await nursery.start(serve, Path(state_folder), Path(socket_path), group, make_signer)
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            sys.stdout.write("ready\n")
            sys.stdout.flush()
            await agent.leases.leave(hand_over=await anext(signals) == signal.SIGINT)
        nursery.cancel_scope.cancel()


def configure_log() -> None:
    """Log to stderr, with plain tracebacks.

    By default, structlog prints the local variables of a traceback, and those can be private keys or user data.
    """
    renderer = structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback)
    processors = [*structlog.get_config()["processors"][:-1], renderer]
    structlog.configure(processors=processors, logger_factory=structlog.PrintLoggerFactory(sys.stderr))


def main(make_signer: MakeSigner | None = None) -> None:
    """Run the agent with the process's arguments."""
    configure_log()
    try:
        with first_error():
            trio.run(partial(_run, make_signer, *sys.argv[1:]))
    except (HypervisorError, OSError) as error:
        sys.exit(f"ringstead: {error}")


if __name__ == "__main__":
    main()
