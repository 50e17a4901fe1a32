"""Stacks and their signal URLs while the cluster key rotates."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from scheduler.alarms.actions import open_actions
from scheduler.answers.cluster_key import ExpiredSignalUrls, SecretKind
from scheduler.errors import ServiceError
from scheduler.records import store
from scheduler.records.applications.alarms import AlarmRecord
from scheduler.records.applications.stacks import StackSourceRecord
from scheduler.records.secrets import PoolSecrets, SecretUnreadable
from scheduler.requests.alarms import CreateAlarm
from scheduler.requests.cluster_key import ExpireSignalUrls, ListEarlierSecrets
from scheduler.requests.stacks import SignalWithSecret
from scheduler.service.service import Caller
from scheduler.stacks import signal_secrets
from scheduler.stacks.engine import signals
from scheduler.stacks.sealing import Sealer
from scheduler.transactions.operations import TransactionContext
from tests.scheduler.stacks.engine.conftest import scaling
from tests.support.rotating_keys import RotatingKeys
from tests.support.stacks import Stacks, stack_cloud

ADMIN = Caller("root", admin=True)
MEMBER = {"type": "OS::Heat::None"}
HANDLE = {"type": "OS::Heat::WaitConditionHandle", "properties": {"signal_transport": "HEAT_SIGNAL"}}
WAIT = {"type": "OS::Heat::WaitCondition", "properties": {"handle": {"get_resource": "handle"}, "timeout": 600}}
ALARM = {"type": "OS::Aodh::EventAlarm", "properties": {"alarm_actions": [{"get_attr": ["up", "signal_url"]}]}}


@pytest.fixture
def keys() -> RotatingKeys:
    return RotatingKeys()


@pytest.fixture
async def stacks(tmp_path, keys, autojump_clock):
    async with stack_cloud(tmp_path, keys=keys) as running:
        yield running


def set_format_5(stacks: Stacks, has_it: bool) -> None:
    object.__setattr__(stacks.service.tools, "has_format_5", lambda: has_it)


async def post(stacks: Stacks, url: str) -> None:
    await stacks.service.ask(ADMIN, SignalWithSecret(*url.split("/")[-2:]))


async def size_after_signal(stacks: Stacks, url: str) -> int:
    await post(stacks, url)
    await stacks.settled("web")
    return (await stacks.outputs("web"))["size"]


async def url_of(stacks: Stacks) -> str:
    return (await stacks.outputs("web"))["url"]


async def earlier(stacks: Stacks, kind: SecretKind) -> list[str]:
    return [each.name for each in await stacks.service.ask(ADMIN, ListEarlierSecrets()) if each.kind is kind]


@pytest.mark.parametrize("has_format_5", [False, True])
async def test_a_url_outlives_rotations_and_updates(stacks, keys, has_format_5):
    """It is derived only before format 5. The policy still finds its group."""
    set_format_5(stacks, has_format_5)
    await stacks.create("web", template := scaling(MEMBER))
    url = await url_of(stacks)
    resource_id, secret = url.split("/")[-2:]
    assert (secret == PoolSecrets(keys().first).digest(f"signal {resource_id}")) is not has_format_5
    set_format_5(stacks, True)
    for size in (2, 3):
        keys.rotate(now=True)
        assert await size_after_signal(stacks, url) == size
    template["resources"]["up"]["properties"]["scaling_adjustment"] = 2
    await stacks.update("web", template)
    assert await url_of(stacks) == url
    assert await size_after_signal(stacks, url) == 5


async def test_only_the_url_that_a_resource_was_given_counts(stacks, keys):
    """No other secret does, although the cluster's key has made it. A group was given none."""
    await stacks.create("web", scaling(MEMBER))
    secrets = PoolSecrets(keys)
    for resource_id in ((await url_of(stacks)).split("/")[-2], (await stacks.ids("web"))["group"]):
        derived = signal_secrets.derived_secret(secrets, resource_id)
        for secret in (derived, signal_secrets.random_secret(secrets, resource_id, bytes)):
            with pytest.raises(ServiceError, match="URL is wrong"):
                await post(stacks, f"{resource_id}/{secret}")


@pytest.mark.parametrize("secret", ["", "0", "0" * 40, "é" * 40])
async def test_a_wrong_secret_needs_no_transaction(stacks, keys, secret):
    keys.rotate()
    with patch.object(signals, "deliver_to") as deliver, pytest.raises(ServiceError, match="URL is wrong"):
        await post(stacks, f"some-id/{secret}")
    deliver.assert_not_called()


async def test_a_wait_condition_finds_its_handle_and_keeps_it_from_expiring(stacks, keys):
    """The handle is from before the rotation. Its URL stays while the stack waits."""
    await stacks.create("web", {"resources": {"handle": HANDLE}})
    url = (await stacks.attributes("web", "handle"))["endpoint"]
    keys.rotate(now=True)
    await stacks.update("web", {"resources": {"handle": HANDLE, "wait": WAIT}}, expect=None)
    result = await stacks.service.ask(ADMIN, ExpireSignalUrls())
    assert (result.renewed, [each.name for each in result.busy]) == ((), ["web/handle"])
    await post(stacks, url)
    await stacks.settled("web", "UPDATE_COMPLETE")


@pytest.mark.parametrize("has_format_5", [False, True])
async def test_expiry_renews_attributes_and_alarms(stacks, keys, has_format_5):
    """Alarms go on scaling, and neither a check nor an update finds anything changed."""
    set_format_5(stacks, has_format_5)
    command = {"list_join": [" ", ["#" * 5000, {"get_attr": ["handle", "curl_cli"]}]]}
    replaced_by_change = {"type": "OS::Heat::SoftwareConfig", "properties": {"config": command}}
    template = scaling(MEMBER, alarm=ALARM, handle=HANDLE, config=replaced_by_change)
    await stacks.create("web", template)
    set_format_5(stacks, True)
    old_url, ids = await url_of(stacks), await stacks.ids("web")
    await stacks.ask(CreateAlarm("by-hand", "demo", {"type": "event", "alarm_actions": [f"trust+{old_url}"]}))
    assert await stacks.service.ask(ADMIN, ExpireSignalUrls()) == ExpiredSignalUrls()

    keys.rotate()
    await stacks.create("later", {"resources": {"handle": HANDLE}})
    names = ["web/down", "web/handle", "web/up"]
    assert await earlier(stacks, SecretKind.SIGNAL_URL) == names
    result = await stacks.service.ask(ADMIN, ExpireSignalUrls())
    assert ([each.name for each in result.renewed], result.alarm_count, result.busy) == (names, 2, ())
    assert await earlier(stacks, SecretKind.SIGNAL_URL) == []
    with pytest.raises(ServiceError, match="URL is wrong"):
        await post(stacks, old_url)

    await stacks.check("web")
    await stacks.update("web", template)
    assert await stacks.ids("web") == ids
    secrets, tools = PoolSecrets(keys), stacks.service.tools
    for size, alarm in enumerate(await tools.database.look_up(lambda each: store.all_of(each, AlarmRecord)), 2):
        (url,) = open_actions(secrets, alarm)["alarm_actions"]
        assert url.removeprefix("trust+") == await url_of(stacks)
        await tools.database.transact(
            lambda each, url=url: signals.deliver(
                TransactionContext(each, tools.now_s(), tools.new_id, secrets=secrets), "demo", url, {}
            )
        )
        await stacks.settled("web")
        assert (await stacks.outputs("web"))["size"] == size


async def test_a_secret_is_earlier_until_it_has_another_value(stacks, keys):
    """Being sealed again does not make it new."""

    def template(salt: str) -> dict:
        resources = {
            "random": {"type": "OS::Heat::RandomString", "properties": {"salt": salt}},
            "given": {"type": "OS::Heat::Value", "properties": {"value": {"get_param": "password"}}},
            "public": {"type": "OS::Heat::Value", "properties": {"value": "hello"}},
        }
        return {"parameters": {"password": {"type": "string", "hidden": True}}, "resources": resources}

    await stacks.create("web", template("a"), {"password": "first"})
    assert await earlier(stacks, SecretKind.STACK_SECRET) == []
    keys.rotate()
    await stacks.update("web", template("a"), {"password": "first"})
    await stacks.check("web")
    assert await earlier(stacks, SecretKind.STACK_SECRET) == ["web/given", "web/random"]
    await stacks.update("web", template("b"), {"password": "second"})
    assert await earlier(stacks, SecretKind.STACK_SECRET) == []
    keys.rotate()
    assert await earlier(stacks, SecretKind.STACK_SECRET) == ["web/given", "web/random"]


async def test_a_text_gets_a_new_row_after_a_rotation(stacks, keys):
    """Also within one operation, so no new column depends on what an earlier key has sealed."""
    sealer = Sealer(PoolSecrets(keys), "root")
    before = sealer.seal("place", "x" * 5000, shares_texts=True)
    keys.rotate()
    after = sealer.seal("place", "x" * 5000, shares_texts=True)
    (text_id,) = after.texts
    assert text_id not in before.texts
    database = stacks.service.tools.database
    await database.transact(lambda each: sealer.store_texts(each, after.texts))
    row = await database.look_up(lambda each: store.get(each, StackSourceRecord, text_id))
    with pytest.raises(SecretUnreadable):
        PoolSecrets(keys().first).open_bytes(f"stack {text_id}", row.sealed)
