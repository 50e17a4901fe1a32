"""Crashes, newer requests, other controllers, and a database that goes back in time."""

import random
from contextlib import suppress
from dataclasses import replace

import pytest
import trio
from sqlalchemy.exc import OperationalError

from ringstead.control_data.held_tasks import RESTORED, with_tasks_held
from scheduler.errors import ServiceError
from scheduler.leases.lease import STACK
from scheduler.records import store
from scheduler.records.applications.stacks import StackSourceRecord
from scheduler.records.schema import open_database
from scheduler.requests.servers import CreateGroup, ListGroups
from scheduler.requests.stacks import CancelStack
from scheduler.service.service import Caller
from scheduler.sql.database import Database
from scheduler.stacks.engine import runner
from scheduler.tasks.holds import Mark
from tests.scheduler.stacks.engine.conftest import scaling, service_on, sqlite_of, template, thing
from tests.support.stacks import running_stacks

GROUP = {"type": "OS::Nova::ServerGroup"}


def random_template(draw: random.Random, fails: float) -> dict:
    """Some of five names, which use each other in any order."""
    names = draw.sample("abcde", draw.randint(1, 4))
    resources = {
        name: thing(draw.choice(["", *names[:index]]), fixed=draw.choice("112"), fails=draw.random() < fails)
        for index, name in enumerate(names)
    }
    return template(**resources)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_no_interruption_leaves_a_duplicate_or_an_orphan(autojump_clock, stacks, things, seed):
    """After crashes, failures, cancellations and overlapping updates, the cloud has what the last template says."""
    draw = random.Random(seed)

    async def update(fails, **fields):
        outer = random_template(draw, fails)
        outer["resources"]["n"] = {"type": "n.yaml"}
        await stacks.update("s", outer, files={"n.yaml": random_template(draw, fails)}, **fields)

    await stacks.create("s", {})
    for _ in range(8):
        await update(0.1, expect=None, rolls_back=draw.random() < 0.5)
        await trio.sleep(draw.randrange(12) / 2)
        for _ in range(draw.randrange(12)):
            await trio.lowlevel.checkpoint()
        if draw.random() < 0.5:
            await stacks.crash()
            stacks.start()
        elif draw.random() < 0.5:
            with suppress(ServiceError):
                await stacks.do(CancelStack, "s")
        await trio.sleep(draw.randrange(6) / 2)
    if seed % 2:
        await update(0)
        assert set(things.alive) == {each for path, each in (await stacks.ids("s")).items() if path != "n"}
        assert await stacks.service.tools.database.transact(lambda c: store.count_of(c, StackSourceRecord)) == 1
        assert not things.released
    deleted = await stacks.delete("s")
    assert not things.alive
    assert not [each for each in await stacks.events(deleted.id) if "internal error" in each]


def delay_creations(service, delay_s: float, *, outlives_crash: bool = False) -> None:
    """A request to create a server group reaches the service this much later."""
    ask = service.ask

    async def late(caller, request, **more):
        with trio.CancelScope(shield=outlives_crash):
            await trio.sleep(delay_s if isinstance(request, CreateGroup) else 0)
            return await ask(caller, request, **more)

    service.ask = late


async def test_a_deletion_waits_for_the_request_in_flight(autojump_clock, stacks):
    """What that request creates is deleted too."""
    delay_creations(stacks.service, 8)
    await stacks.create("s", template(g=GROUP), expect=None)
    await trio.sleep(1)
    assert (await stacks.delete("s")).deleted_s >= 8
    assert not await stacks.ask(ListGroups("demo"))


async def test_a_stalled_controller_is_fenced(autojump_clock, stacks):
    """Another one waits for the lease and deletes the stack; the request that arrives afterwards creates nothing."""
    delay_creations(stacks.service, 3 * STACK.length_s, outlives_crash=True)
    await stacks.create("s", template(g=GROUP), expect=None)
    await trio.sleep(1)
    async with (
        running_stacks(service_on(stacks.service.tools.database, "two")) as other,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(stacks.crash)
        assert STACK.length_s <= (await other.delete("s")).deleted_s < 3 * STACK.length_s
    assert not await stacks.ask(ListGroups("demo"))


async def test_a_project_with_many_requests_delays_no_other(autojump_clock, stacks):
    """Its requests are bounded, and the other's stack takes as long as alone."""
    delay_creations(stacks.service, 2)
    await stacks.create("many", template(**{f"g{n}": GROUP for n in range(60)}), expect=None)
    await trio.sleep(0.1)
    await replace(stacks, caller=Caller("bob", "other")).create("one", template(g=GROUP))
    assert len(await stacks.ask(ListGroups("demo"))) == 16


async def test_an_outage_of_the_database_fails_no_stack(autojump_clock, stacks, things, monkeypatch):
    """The job shows the outage, and the work goes on after it."""

    def refuse(work):
        raise OperationalError("", None, OSError("the database is away"))

    await stacks.create("s", template(a=thing(), b=thing("a")), expect=None)
    await trio.sleep(0.7)
    with monkeypatch.context() as patch:
        patch.setattr(stacks.service.tools.database, "_transact", refuse)
        await trio.sleep(5)
        assert {job.name: job.state for job in stacks.service.tools.jobs.statuses()}["stacks"] == "retrying"
    await stacks.settled("s", "CREATE_COMPLETE")
    assert len(things.alive) == 2


@pytest.mark.parametrize("is_announced", [True, False])
async def test_a_restored_operation_destroys_nothing(autojump_clock, stacks, things, monkeypatch, is_announced):
    """A restore, or a pool's unknown mark, stops it. No later rollback takes what it has created since."""
    await stacks.create("s", {}, rolls_back=True)
    await stacks.update("s", wanted := template(a=thing(), b=thing("a", has_data=True)), expect=None)
    await trio.sleep(0.1)
    image = sqlite_of(stacks).serialize()
    await stacks.settled("s")
    await stacks.crash()
    before = set(things.alive)
    sqlite_of(stacks).deserialize(with_tasks_held(image, RESTORED) if is_announced else image)
    monkeypatch.setattr(runner, "seen_marks", lambda _: set() if is_announced else {Mark(9, 9, 1000, "unknown")})
    stacks.start()
    assert (await stacks.settled("s", "UPDATE_FAILED")).reason.startswith("Stopped, because")
    wanted["resources"]["c"] = thing("b", fails=True)
    assert "would destroy its data" in (await stacks.update("s", wanted, expect="ROLLBACK_FAILED")).reason
    assert before < set(things.alive)


async def test_a_deletion_needs_no_template(autojump_clock, stacks, things):
    """It works after the source is lost."""
    await stacks.create("s", scaling({"type": "n.yaml"}), files={"n.yaml": template(a=thing())})
    await stacks.crash()
    sqlite_of(stacks).executescript("DELETE FROM stack_sources")
    stacks.start()
    await stacks.delete("s")
    assert not things.alive


@pytest.mark.cluster
async def test_two_controllers_share_postgresql(postgresql):
    """Both take updates and signals for one stack at the same time, and the cloud ends as the stack says."""
    engine = open_database(postgresql.new_url())
    services = [service_on(Database(engine), name) for name in ("one", "two")]
    async with running_stacks(services[0]) as one, running_stacks(services[1]) as two:

        async def change(stacks, prefix):
            for number in range(4):
                await stacks.signal("s", "up")
                await stacks.update(
                    "s", scaling(GROUP, **{f"{prefix}{number}{n}": GROUP for n in range(5)}), expect=None
                )

        await one.create("s", scaling(GROUP))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(change, one, "a")
            nursery.start_soon(change, two, "b")
        await two.settled("s", "UPDATE_COMPLETE")
        assert 7 <= len(await one.ask(ListGroups("demo"))) == 5 + (await one.outputs("s"))["size"]
        assert (await one.events((await two.delete("s")).id))[-1].startswith("s DELETE_COMPLETE")
        assert not await one.ask(ListGroups("demo"))
    engine.dispose()
