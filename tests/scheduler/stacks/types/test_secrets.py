"""Secrets and generic containers that a stack holds."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from ringstead.api.core.rights import Reader
from scheduler.errors import ServiceError
from scheduler.requests.certificates import ListSecretContainers, ReadStackSecret, ShowStackSecret
from scheduler.requests.stack_plans import PlanStack
from scheduler.service.service import Caller
from tests.support.balancers import certificate_pem
from tests.support.stacks import MEMBER, source_of, stack_cloud

pytestmark = pytest.mark.slow

STRANGER = Caller("other:bob", "other")
OWN = {"get_resource": "secret"}


def _template(*refs: object, **secret: str) -> dict:
    entries = [{"name": f"n{index}", "ref": each} for index, each in enumerate(refs)]
    resources = {
        "secret": {"type": "OS::Barbican::Secret", "properties": {"payload": "hunter2", **secret}},
        "container": {"type": "OS::Barbican::GenericContainer", "properties": {"name": "app", "secrets": entries}},
    }
    return {"resources": resources}


async def test_a_container_follows_its_secret_and_ends_with_its_stack(tmp_path, autojump_clock):
    """A new payload gives a new secret and a new container, and the old ones go."""
    async with stack_cloud(tmp_path) as stacks:
        await stacks.create("s", _template(OWN))
        first = (await stacks.ids("s"))["secret"]
        await stacks.update("s", _template(OWN, payload="AP8=", payload_content_encoding="base64"))
        (container,) = await stacks.ask(ListSecretContainers("demo"))
        assert await stacks.ask(ReadStackSecret(container.secrets["n0"], "demo")) == b"\x00\xff"
        attributes = await stacks.attributes("s", "container")
        assert attributes["secret_refs"] == {"n0": f"https://api.test/keymanager/v1/secrets/{container.secrets['n0']}"}
        with pytest.raises(ServiceError, match="there is no secret"):
            await stacks.ask(ShowStackSecret(first, "demo"))
        await stacks.check("s")
        await stacks.delete("s")
        assert await stacks.ask(ListSecretContainers("demo")) == ()


async def test_only_members_of_the_project_get_a_payload(tmp_path, autojump_clock):
    """Readers see that it exists. Another project can neither see it nor put it into a container."""
    async with stack_cloud(tmp_path) as stacks:
        await stacks.create("s", _template(OWN))
        ids = await stacks.ids("s")
        stacks.caller = Reader("demo:rita", "demo")
        assert (await stacks.ask(ShowStackSecret(ids["secret"], "demo"))).id == ids["secret"]
        for caller, project in ((stacks.caller, "demo"), (STRANGER, "demo"), (STRANGER, "other")):
            stacks.caller = caller
            with pytest.raises(ServiceError):
                await stacks.ask(ReadStackSecret(ids["secret"], project))
        assert await stacks.ask(ListSecretContainers("", ids["container"])) == ()
        failed = await stacks.create("theirs", _template(ids["secret"]), expect="CREATE_FAILED")
        assert "names no secret of this project" in failed.reason

        stacks.caller = MEMBER
        key = certificate_pem().decode().partition("-----BEGIN CERTIFICATE")[0]
        await stacks.update("s", _template(OWN, payload=key))
        with pytest.raises(ServiceError, match="private key can't be read back"):
            await stacks.ask(ReadStackSecret((await stacks.ids("s"))["secret"], "demo"))


async def test_a_secret_expires(tmp_path, autojump_clock):
    """Then it can't be read or made again, and a check finds it gone."""
    async with stack_cloud(tmp_path) as stacks:
        now_s = stacks.service.tools.now_s
        soon = datetime.fromtimestamp(now_s() + 600, UTC).isoformat()
        await stacks.create("s", _template(OWN, expiration=soon))
        read = ReadStackSecret((await stacks.ids("s"))["secret"], "demo")
        assert await stacks.ask(read) == b"hunter2"
        await stacks.check("s")
        vars(stacks.service.tools)["now_s"] = lambda: now_s() + 601
        with pytest.raises(ServiceError, match="there is no secret"):
            await stacks.ask(read)
        await stacks.check("s", expect="CHECK_FAILED")
        failed = await stacks.create("late", _template(OWN, expiration=soon), expect="CREATE_FAILED")
        assert "expiration is in the past" in failed.reason
        await stacks.delete("s")


async def test_mistakes_are_refused_before_a_creation(tmp_path, autojump_clock):
    """Each with what to do."""
    mistakes = {
        "this is not a time": _template(expiration="tomorrow"),
        "write a time in the future": _template(expiration="1970-01-01"),
        "has its own expiration": _template(payload=certificate_pem().decode(), expiration="2100-01-01"),
        "list each once": _template("a", "a"),
        "at most 100 secrets": _template(*map(str, range(101))),
    }
    async with stack_cloud(tmp_path) as stacks:
        for words, template in mistakes.items():
            with pytest.raises(ServiceError, match=words):
                await stacks.create("s", template)
        vars(stacks.service.tools)["has_format_5"] = lambda: False
        only_container = {"resources": {"container": {"type": "OS::Barbican::GenericContainer"}}}
        with pytest.raises(ServiceError, match="ringstead upgrade finish"):
            await stacks.create("s", only_container)


async def test_a_plan_reports_an_expiration_in_the_past(tmp_path, autojump_clock):
    """Only of a secret that it would create."""
    async with stack_cloud(tmp_path) as stacks:
        now_s = stacks.service.tools.now_s
        wanted = _template(expiration=datetime.fromtimestamp(now_s() + 600, UTC).isoformat())
        assert (await stacks.do(PlanStack, "s", source_of(wanted))).problems == ()
        await stacks.create("s", wanted)
        vars(stacks.service.tools)["now_s"] = lambda: now_s() + 601
        (problem,) = (await stacks.do(PlanStack, "late", source_of(wanted))).problems
        assert "secret.properties.expiration: its expiration is in the past" in problem
        wanted["resources"]["secret"]["metadata"] = {"note": "changed"}
        assert (await stacks.do(PlanStack, "s", source_of(wanted))).problems == ()
