"""What a stack stores, and how it ends when there is no room."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from scheduler.errors import ServiceError
from scheduler.records import store
from scheduler.records.applications.stacks import StackResourceRecord
from scheduler.records.network.networks import NetworkQuotaRecord
from scheduler.records.quotas import project_bytes
from scheduler.requests.stacks import MarkStackResource, SignalWithSecret
from scheduler.service.service import Caller
from scheduler.stacks.engine import bindings, footprint
from scheduler.stacks.hot.sizes import Size
from tests.scheduler.stacks.engine.conftest import scaling, sqlite_of, template, thing
from tests.support.stacks import Stacks

FILE = "0123456789" * 10_000


@pytest.fixture
async def stacks(stacks: Stacks) -> Stacks:
    """With the triggers that count each project's bytes."""
    await stacks.service.tools.database.transact(project_bytes.install)
    return stacks


def copies(count: int, kind: str = "Value", key: str = "value") -> dict:
    """Resources that all use one file."""
    resource = {"type": f"OS::Heat::{kind}", "properties": {key: {"get_file": "data"}}}
    return {f"{kind}{index}": resource for index in range(count)}


def own_texts(count: int) -> dict:
    """Things that each make a text of their own from the file."""
    return {f"t{index}": thing(label={"list_join": ["", [{"get_file": "data"}, index]]}) for index in range(count)}


async def used_bytes(stacks: Stacks) -> int:
    return await stacks.service.tools.database.transact(lambda each: project_bytes.used_bytes(each, "demo"))


async def set_quota(stacks: Stacks, size_bytes: int) -> None:
    quota = NetworkQuotaRecord("demo", {"record_bytes": size_bytes})
    await stacks.service.tools.database.transact(lambda connection: store.add(connection, quota))


def text_count(stacks: Stacks) -> int:
    return sqlite_of(stacks).execute("SELECT count(*) FROM stack_sources WHERE id LIKE 'text-%'").fetchone()[0]


def set_format_5(stacks: Stacks, is_in_use: bool) -> None:
    object.__setattr__(stacks.service.tools, "has_format_5", lambda: is_in_use)


async def test_a_file_is_stored_once_for_all_resources(stacks, autojump_clock) -> None:
    """It is sealed, survives a mark and a restart, and goes with the last resource that uses it."""
    resources = template(**copies(15), **copies(5, "SoftwareConfig", "config"))
    await stacks.create("web", resources, files={"data": FILE})
    assert 2 * len(FILE) < await used_bytes(stacks) < 3 * len(FILE)
    assert FILE[:100].encode() not in sqlite_of(stacks).serialize()

    await stacks.do(MarkStackResource, "web", "Value3", True)
    await stacks.crash()
    stacks.start()
    assert await stacks.attributes("web", "Value3") == {"value": FILE}

    await stacks.update("web", resources, files={"data": FILE + "!"})
    assert await stacks.attributes("web", "SoftwareConfig0") == {"config": FILE + "!"}
    assert text_count(stacks) == 1
    await stacks.update("web", template())
    assert text_count(stacks) == 0


async def test_a_rollback_finds_the_texts_of_what_it_returns_to(stacks, things, autojump_clock) -> None:
    """A replaced resource keeps its text for as long as it has a row."""
    kept = thing(fixed={"get_file": "data"})
    await stacks.create("web", template(a=kept), files={"data": FILE})
    failing = template(a=kept, b=thing("a", fails=True))
    await stacks.update("web", failing, files={"data": FILE + "!"}, rolls_back=True, expect="ROLLBACK_COMPLETE")
    assert [each["fixed"] for each in things.alive.values()] == [FILE]
    assert things.log.count("create a") == 2
    assert text_count(stacks) == 1


async def test_texts_are_shared_only_from_format_5_on(stacks, autojump_clock) -> None:
    """Until then the previous release can open every row. Afterwards both kinds of rows are read."""
    set_format_5(stacks, False)
    await stacks.create("web", template(**copies(1)), files={"data": FILE})
    (row,) = await stacks.service.tools.database.transact(lambda each: store.all_of(each, StackResourceRecord))
    state = stacks.service.stacks.secrets.open_json(f"state of resource {row.id}", row.sealed)
    assert (state["attributes"], text_count(stacks)) == ({"value": FILE}, 0)

    set_format_5(stacks, True)
    await stacks.update("web", template(**copies(2)), files={"data": FILE})
    assert text_count(stacks) == 1
    assert await stacks.attributes("web", "Value0") == {"value": FILE}


@pytest.mark.parametrize("rolls_back", [False, True])
async def test_a_stack_fails_at_its_project_s_quota_and_can_be_deleted(stacks, things, rolls_back, autojump_clock):
    """Nothing that it has created is left over."""
    await set_quota(stacks, 5 * len(FILE))
    resources = {name: each | {"depends_on": "first"} for name, each in own_texts(8).items()}
    resources = template(first=thing(), **resources)
    expect = "ROLLBACK_COMPLETE" if rolls_back else "CREATE_FAILED"
    await stacks.create("web", resources, files={"data": FILE}, rolls_back=rolls_back, expect=expect)
    assert any("`ringstead quota --records`" in each for each in await stacks.events("web"))
    assert "create first" in things.log
    assert await used_bytes(stacks) < 5.5 * len(FILE)

    await stacks.delete("web")
    assert not things.alive
    assert text_count(stacks) == 0


async def test_a_group_shrinks_in_a_project_that_is_above_its_quota(stacks, things, autojump_clock) -> None:
    """It does not grow there."""
    await stacks.create("web", scaling(thing()))
    await stacks.signal("web", "up")
    await stacks.settled("web")
    await set_quota(stacks, 1)
    await stacks.signal("web", "down")
    await stacks.settled("web", "CREATE_COMPLETE")
    assert len(things.alive) == 1

    await stacks.signal("web", "up")
    assert "quota" in (await stacks.settled("web", "UPDATE_FAILED")).reason
    assert len(things.alive) == 1
    await stacks.delete("web")


async def test_a_signal_url_adds_nothing_to_a_project_that_is_above_its_quota(stacks, autojump_clock) -> None:
    """Such a request has no project, so the guard of requests does not see it."""
    await stacks.create("web", scaling(thing(), handle={"type": "OS::Heat::WaitConditionHandle"}))
    handle = (await stacks.attributes("web", "handle"))["endpoint"].split("/")[-2:]
    policy = (await stacks.attributes("web", "down"))["signal_url"].split("/")[-2:]
    await set_quota(stacks, 1)
    before = await used_bytes(stacks)
    with pytest.raises(ServiceError, match="quota of records is used up"):
        await stacks.service.ask(Caller("signal", admin=True), SignalWithSecret(*handle, {"data": "x"}))
    await stacks.service.ask(Caller("signal", admin=True), SignalWithSecret(*policy, {}))
    assert await used_bytes(stacks) == before


async def test_a_stack_beyond_its_own_limit_can_shrink_but_not_grow(stacks, things, monkeypatch, autojump_clock):
    """The message names a resource."""
    await stacks.create("web", template(**own_texts(4)), files={"data": FILE})
    monkeypatch.setattr(footprint, "STACK_MAX", Size(10_000, len(FILE)))
    await stacks.update("web", template(**own_texts(3)), files={"data": FILE})
    failed = await stacks.update("web", template(**own_texts(6)), files={"data": FILE}, expect="UPDATE_FAILED")
    assert failed.reason.startswith("resources.t")
    assert "a stack can store" in failed.reason
    await stacks.delete("web")
    assert not things.alive


@pytest.mark.parametrize("is_nested", [False, True])
async def test_a_large_stack_waits_while_its_project_holds_too_much(
    stacks, things, is_nested, monkeypatch, autojump_clock
):
    """A small one does not, and neither does another project's."""
    monkeypatch.setattr(bindings, "PROJECT_BYTES_MAX", len(FILE))
    monkeypatch.setattr(bindings, "SMALL_BYTES", len(FILE))
    endless = {"type": "OS::Heat::TestResource", "properties": {"action_wait_secs": {"create": -1}}}
    await stacks.create("first", template(endless=endless), files={"data": FILE}, expect=None)
    await trio.sleep(60)
    files = {"inner.yaml": template(a=thing())} if is_nested else {"data": FILE}
    second = template(a={"type": "inner.yaml"} if is_nested else thing())
    await stacks.create("second", second, files=files, expect=None)
    await trio.sleep(600)
    assert not things.alive

    await stacks.create("small", template(a=thing()))
    await replace(stacks, caller=Caller("other:bob", "other")).create("second", second, files=files)
    await stacks.delete("first")
    await stacks.settled("second", "CREATE_COMPLETE")
