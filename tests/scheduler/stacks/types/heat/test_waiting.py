"""Wait conditions, with signals that the controller fetches from a model host. No packet is sent."""

import json

import pytest
import trio

from tests.scheduler.stacks.types.heat.conftest import heat, template

pytestmark = pytest.mark.slow


async def start(stacks, hosts, **properties):
    """Returns a function that signals as a guest."""
    condition = heat("WaitCondition", handle={"get_resource": "h"}, timeout=20, **properties)
    await stacks.create("s", template({"data": ["w", "data"]}, h=heat("WaitConditionHandle"), w=condition), expect=None)
    await trio.sleep(1)
    *_, handle, right = (await stacks.attributes("s", "h"))["endpoint"].split("/")
    return lambda body, secret=right: hosts[0].signals.send("server", handle, secret, body)


async def test_signals_count_once_across_a_restart(stacks, hosts, nursery, autojump_clock):
    """A signal waits on its host for the next controller. Repeated and refused ones don't count."""
    send = await start(stacks, hosts, count=3)
    for body in (
        b"{",
        b"[]",
        b"\xff",
        b'{"status": "OK"}',
        b'{"Status": 1}',
        b'{"data": %b}' % (b"[" * 99 + b"]" * 99),
    ):
        assert (await send(body)).status == 400
    assert (await send(b"", "wrong")).status == 404
    for _ in range(2):
        assert (await send(b'{"id": 2, "data": "a"}')).status == 200
        await stacks.signal("s", "h", {"delivery": "the same"})
    await stacks.crash()
    nursery.start_soon(send, b"")
    await trio.sleep(25)
    stacks.start()
    await stacks.settled("s", "CREATE_COMPLETE")
    assert json.loads((await stacks.outputs("s"))["data"]) == {"2": "a", "3": None, "4": None}


@pytest.mark.parametrize(
    ("body", "reason"), [(b'{"status": "FAILURE", "reason": "no\\u001bdisk"}', "no disk"), (b"", "1 of 2 received")]
)
async def test_a_condition_fails_with_its_cause(stacks, hosts, body, reason, autojump_clock):
    """A guest's control characters are dropped."""
    await (await start(stacks, hosts, count=2))(body)
    assert reason in (await stacks.settled("s", "CREATE_FAILED")).reason
