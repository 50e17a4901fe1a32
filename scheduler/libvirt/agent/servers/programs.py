"""Running GUEST_PROGRAM through a guest's QEMU guest agent.

Problem: the guest agent only starts a program, and must be asked whether it has ended. The program may wait for long, and
whoever controls the guest controls every answer.

Idea: each question takes its own turn at the guest agent, so nothing is held in between. The pause between questions grows
with the time that has passed. A caller that leaves does not end them: the guest agent keeps a result until it is fetched.

Invariant: no error repeats the guest's words, which may quote the input.
"""

from __future__ import annotations

import base64
import json
from contextlib import suppress
from typing import Any, Final

import libvirt
import libvirt_qemu
import trio

from scheduler.drivers.capabilities import GUEST_PROGRAM, PROGRAM_BYTES_MAX
from scheduler.drivers.hypervisor import Gone, Refused, TryAgain, WrongState
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.connection import Domain, Libvirt
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers.guests import has_agent
from scheduler.libvirt.calls.programs import RunProgram

ANSWER_S: Final = 10
"""For one command. A busy emulated guest takes seconds to start a process."""
PAUSE_S_MIN: Final = 0.03
PAUSE_S_MAX: Final = 0.5
PAUSE_SHARE: Final = 0.1
"""Of the time since the program's start."""
_TOO_MUCH: Final = f"{GUEST_PROGRAM} wrote more than {PROGRAM_BYTES_MAX:,} bytes"
_MALFORMED: Final = "the guest agent's answer is malformed"


class _Declined(TryAgain):
    """The guest agent has answered with an error. It may be frozen, or have restarted."""


def parse_reply(reply: str) -> dict[str, Any]:
    """What a command has returned. Raises Refused."""
    if len(reply) > 3 * PROGRAM_BYTES_MAX:  # two streams in Base64
        raise Refused(_TOO_MUCH)
    with suppress(ValueError, RecursionError):
        match json.loads(reply):
            case {"return": dict(returned)}:
                return returned
    raise Refused(_MALFORMED)


def output_of(status: dict[str, Any]) -> bytes:
    """Return the output in the status of a program that has exited. Raises Refused."""
    for key, words in (("signal", "was ended by signal"), ("exitcode", "failed with status")):
        if type(number := status.get(key)) is int and 0 < number < 256:
            raise Refused(f"{GUEST_PROGRAM} {words} {number}")
    with suppress(ValueError, TypeError):
        output = base64.b64decode(status.get("out-data", ""), validate=True)
        if len(output) > PROGRAM_BYTES_MAX or status.get("out-truncated"):
            raise Refused(_TOO_MUCH)
        if status.get("exitcode") == 0:
            return output
    raise Refused(_MALFORMED)


async def _ask(daemon: Libvirt, domain: Domain, command: str, arguments: dict[str, Any]) -> dict[str, Any]:
    text = json.dumps({"execute": command, "arguments": arguments})
    try:
        reply = await daemon.call_guest(
            domain, libvirt_qemu.qemuAgentCommand, domain, text, ANSWER_S, 0, answer_s=ANSWER_S
        )
    except (Gone, WrongState, TryAgain):
        raise TryAgain("the guest agent does not answer") from None
    except UnicodeError:
        raise Refused(_MALFORMED) from None
    except Refused as error:
        if error.code == str(libvirt.VIR_ERR_RPC):  # libvirt passes on no text above 4 MiB
            raise Refused(_TOO_MUCH) from None
        if _cannot_execute(error):
            raise Refused(f"the guest cannot run {GUEST_PROGRAM}") from None
        raise _Declined(f"the guest agent has declined {command}") from None
    return parse_reply(reply)


def _cannot_execute(error: Refused) -> bool:
    """Return whether the guest agent could not start the program. It says so only in words."""
    return "Failed to execute child process" in str(error)


async def _run(daemon: Libvirt, domain: Domain, given: bytes) -> bytes:
    start = {"path": GUEST_PROGRAM, "capture-output": True}
    start |= {"input-data": base64.b64encode(given).decode()} if given else {}
    pid = (await _ask(daemon, domain, "guest-exec", start)).get("pid")
    if type(pid) is not int or not 0 < pid < 1 << 32:
        raise Refused(_MALFORMED)
    began_s = trio.current_time()

    async def next_status() -> dict[str, Any]:
        await trio.sleep(min(max(PAUSE_S_MIN, PAUSE_SHARE * (trio.current_time() - began_s)), PAUSE_S_MAX))
        return await _ask(daemon, domain, "guest-exec-status", {"pid": pid})

    status = await next_status()
    # Pids are used again, and the oldest result under a pid comes first. So one that is there at once may be a result that
    # nobody has fetched. It is ours if no other follows.
    with suppress(_Declined):
        while status.get("exited") is True:
            status = await next_status()
    while status.get("exited") is not True:
        status = await next_status()
    return output_of(status)


async def run_program(host: Host, call: RunProgram, channel: Channel) -> bytes:
    vm = host.vms.get(call.server_id)
    if (await host.machine()).is_xen:
        raise Refused(f"host {host.name} runs Xen, whose guests have no guest agent")
    if (domain := await host.domain(vm)) is None:
        raise WrongState(f"server {vm.name} does not run")
    if not await host.libvirt.call(has_agent, domain):
        raise TryAgain(f"the guest agent of server {vm.name} is not connected")
    with trio.move_on_after(call.timeout_s):
        return await _run(host.libvirt, domain, call.given)
    raise TryAgain(f"{GUEST_PROGRAM} on server {vm.name} did not finish in {call.timeout_s:g} s")


HANDLERS: Final[Handlers] = {RunProgram: run_program}
