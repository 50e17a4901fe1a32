"""Who can signal a resource, and what becomes of the update that a signal asks for."""

from dataclasses import replace

import pytest
import trio

from scheduler.errors import SchedulerError, ServiceError
from scheduler.requests.stacks import ResumeStack, SignalWithSecret, SuspendStack
from scheduler.service.service import Caller
from scheduler.stacks.engine.signals import deliver
from scheduler.transactions.operations import TransactionContext
from tests.scheduler.stacks.engine.conftest import scaling, template, thing


async def test_a_secret_works_for_one_resource_while_it_exists(autojump_clock, stacks, things):
    """The stack keeps its status while its group scales."""
    await stacks.create("s", scaling(thing()))
    own, secret = (await stacks.outputs("s"))["url"].split("/")[-2:]

    async def post(*given):
        await stacks.service.ask(Caller("signal", admin=True), SignalWithSecret(*given))

    await post(own, secret)
    await stacks.settled("s")
    assert (await stacks.outputs("s"))["size"] == 2
    await stacks.signal("s", "down")
    await stacks.settled("s", "CREATE_COMPLETE")
    assert len(things.alive) == 1
    for wrong in (((await stacks.ids("s"))["down"], secret), (own, "é")):
        with pytest.raises(ServiceError, match="URL is wrong"):
            await post(*wrong)
    await stacks.delete("s")
    with pytest.raises(ServiceError, match="URL is wrong"):
        await post(own, secret)


async def test_urls_and_references_stay_in_their_project(autojump_clock, stacks):
    """Neither an alarm's action nor a policy reaches another project's group."""
    stack, engine = await stacks.create("s", scaling(thing())), stacks.service.stacks

    def send(project, url):
        with engine.tools.database.engine.begin() as connection:
            return deliver(
                TransactionContext(connection, trio.current_time(), str, secrets=engine.secrets), project, url, {}
            )

    for url in ((await stacks.outputs("s"))["url"], f"trust+https://h/v1/demo/stacks/s/{stack.id}/resources/up/signal"):
        with pytest.raises(SchedulerError, match="URL is wrong"):
            send("other", url)
        assert send("demo", url).startswith("Scaling")
        await stacks.settled("s")
    policy = scaling({})["resources"]["up"]
    policy["properties"]["auto_scaling_group_id"] = (await stacks.ids("s"))["group"]
    await replace(stacks, caller=Caller("eve", "other")).create("s", template(p=policy), expect="CREATE_FAILED")


@pytest.mark.slow
@pytest.mark.parametrize("after_s", [0, 0.7])
@pytest.mark.parametrize("interruption", ["crash", "update", "suspension"])
async def test_a_requested_update_is_not_lost(autojump_clock, stacks, things, interruption, after_s):
    """The group in a nested stack grows by one, and the user's update reaches all members."""
    outer = template(n={"type": "n.yaml"})
    await stacks.create("s", outer, files={"n.yaml": scaling(thing(label="1"))})
    await stacks.signal("s", "n/up")
    await trio.sleep(after_s)
    if interruption == "crash":
        await stacks.crash()
        stacks.start()
    elif interruption == "update":
        await stacks.update("s", outer, files={"n.yaml": scaling(thing(label="2"))})
    else:
        await stacks.do(SuspendStack, "s", expect="SUSPEND_COMPLETE")
        await stacks.do(ResumeStack, "s")
    await stacks.settled("s")
    assert [each["label"] for each in things.alive.values()] == ["2" if interruption == "update" else "1"] * 2
