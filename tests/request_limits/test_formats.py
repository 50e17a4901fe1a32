"""The costliest files, patterns and messages that their limits allow. No generator would find these."""

from __future__ import annotations

import base64
import io
import json
import tarfile
from types import SimpleNamespace

import pytest

from bench.exports import descriptor
from ringstead.api.console.frame.inputs import TEXT_CHARS_MAX, Inputs
from ringstead.api.console.frame.view import Refused
from ringstead.api.console.text_lists import words
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.json_bodies import VALUES_MAX
from ringstead.api.core.patterns import matching_globs, matching_texts
from ringstead.api.image.filters import FILTERS_MAX
from ringstead.api.network.lists import SUBSTRINGS_MAX
from scheduler.alarms.filters import CHARACTERS_MAX, parse_filter, passing
from scheduler.errors import ServiceError
from scheduler.first_boot import user_data
from scheduler.formats import installer_protocol
from scheduler.managed_databases import guest
from scheduler.managed_databases.guest_protocol import ReadLog
from scheduler.networks.operations import subnets
from scheduler.records.types import ServerState
from scheduler.requests.machines import InstallerCall
from scheduler.requests.networks import CreateNetwork, CreateSubnet
from scheduler.server_import import ovf
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api

pytestmark = pytest.mark.slow

NAMES = {f"{number:04}".rjust(255, "a") for number in range(5000)}
"""Those of a project's servers."""


def cloud_config(name: str) -> str:
    """Each value costs more for each bracket that is open around it."""
    depth, count = user_data.DEPTH_MAX - 2, user_data.VALUES_MAX - 100
    return f"#cloud-config\n{name}: {'[' * depth}{'a, ' * count}{']' * depth}\n"


def ova_of(text: str) -> bytes:
    with tarfile.open(fileobj=(file := io.BytesIO()), mode="w", format=tarfile.USTAR_FORMAT) as archive:
        entry = tarfile.TarInfo("vm.ovf")
        entry.size = len(text)
        archive.addfile(entry, io.BytesIO(text.encode()))
    return file.getvalue()


@pytest.fixture
async def api(tmp_path, parser_pool):
    async with served_api(tmp_path) as served:
        yield served


async def test_user_data_is_parsed_outside_the_loop_and_the_database(api, stopwatch, monkeypatch):
    """For a new server and for a rebuild. Its mistakes are still reported."""
    monkeypatch.setattr(user_data, "_LimitedLoader", None)  # only a worker has it
    alice = await api.user()
    alice.headers["OpenStack-API-Version"] = "compute 2.57"
    server = {"name": "web", "flavorRef": "small", "imageRef": "debian", "networks": "none"}

    async def send(path: str, envelope: str, fields: dict, text: str):
        with stopwatch.case(envelope):
            body = {envelope: fields | {"user_data": base64.b64encode(text.encode()).decode()}}
            answer = await alice.post(f"/compute/v2.1/servers{path}", json=body)
            await api.cloud.idle()
        return answer

    assert "line 3" in (await send("", "server", server, "#cloud-config\na: b\n\tc: d\n")).text
    created = (await send("", "server", server, cloud_config("first"))).json()["server"]
    rebuilt = await send(f"/{created['id']}/action", "rebuild", {"imageRef": "debian"}, cloud_config("second"))
    assert rebuilt.status_code == 202, rebuilt.text
    stopwatch.check()


async def test_the_largest_descriptor_is_parsed_outside_the_controller(api, stopwatch, monkeypatch):
    """The console shows the plan for it, and refuses one with a long name space."""
    monkeypatch.setattr(ovf, "parse", None)  # only a worker has it
    visitor = await new_visitor(api)
    largest = descriptor([("a.vmdk", 1 << 30)], "", "<a/>" * (ovf.NODES_MAX - 1000))
    for text, wanted in ((largest, "Plan"), (f'<Envelope xmlns="{"n" * 100_000}"/>', "name space")):
        with stopwatch.case(wanted):
            headers = {"X-CSRF-Token": visitor.token}
            answer = await visitor.client.post("/console/servers/import/plan", content=ova_of(text), headers=headers)
        assert wanted in answer.text
    stopwatch.check()


async def test_a_body_has_a_limit_on_its_values(api):
    """Commas and brackets in a text are no values."""
    alice = await api.user()
    for value, status in (([[]] * (VALUES_MAX - 1), 400), ([[]] * VALUES_MAX, 413), ('\\",[{' * VALUES_MAX, 400)):
        assert (await alice.post("/volume/v3/volumes", json={"volume": value})).status_code == status


async def test_filters_and_forms_have_limits(api):
    """Each filter is applied to every item, and each word of a form becomes an element."""
    alice, visitor = await api.user(), await new_visitor(api, name="bob")
    for path, term, limit in (
        ("/image/v2/images", "size_min=", FILTERS_MAX),
        ("/network/v2.0/ports", "fixed_ips=ip_address_substr=", SUBSTRINGS_MAX),
    ):
        for count, status in ((limit, 200), (limit + 1, 400)):
            query = "&".join(f"{term}{number}" for number in range(count))
            assert (await alice.get(f"{path}?{query}")).status_code == status
    assert "131,072 characters" in (await visitor.post("/project", project="a" * (TEXT_CHARS_MAX + 1))).text
    with pytest.raises(Refused, match="2,000 items"):
        words(Inputs([("tags", "a," * 2001)]), "tags")


async def test_a_network_has_a_limit_on_its_subnets(api, monkeypatch):
    """Each new one is compared with all others."""
    monkeypatch.setattr(subnets, "SUBNETS_MAX", 1)
    await api.cloud.ask(CreateNetwork("lan", "demo", subnets.NewNetwork(vlan=5), subnets.NewSubnet("10.1.0.0/24")))
    with pytest.raises(ServiceError, match="at most 1 subnets"):
        await api.cloud.ask(CreateSubnet("more", "demo", "lan", subnets.NewSubnet("10.2.0.0/24")))


async def test_a_large_call_of_an_installer(api, stopwatch):
    """Anybody on the network can send one."""
    disks = [{"name": ""}] * (installer_protocol.CALL_BYTES_MAX // 15)
    text = json.dumps({"secret": "short", "inventory": {"disks": disks}})
    with stopwatch.case("disks"), pytest.raises(ServiceError, match="longer secret"):
        await api.cloud.ask(InstallerCall(text))
    stopwatch.check()


async def test_a_large_answer_of_a_databases_guest(stopwatch, monkeypatch):
    """Each tab becomes four characters, and one control character has them all checked."""

    async def run(*_):
        return json.dumps({"answer": "\a" + "\t" * 500_000}).encode()

    monkeypatch.setattr(guest, "program_verbs", lambda _: SimpleNamespace(run=run))
    server = SimpleNamespace(id="a", project="demo", pool_id="p1", state=ServerState.ACTIVE)
    with stopwatch.case("log"):
        log = await guest.call_guest(SimpleNamespace(hypervisor=str), server, ReadLog(line_count=1))
    assert log.strip() == "?"
    stopwatch.check()


async def test_patterns_among_many_long_names(stopwatch):
    """The regular expressions of Nova, the wildcards of EC2, and the queries of alarms."""
    with stopwatch.case("fixed width"):
        assert not await matching_texts(Fields({"name": r"\w" * 127 + "-"}), "name", NAMES, "demo")
    with stopwatch.case("backtracking"), pytest.raises(ApiError, match="takes too long"):
        await matching_texts(Fields({"name": "(a+)+b"}), "name", NAMES, "demo")
    with stopwatch.case("wildcards"):
        globs = [f"*{'?' * 120}x{number}*" for number in range(4)]
        assert await matching_globs([*globs, "*a0017"], NAMES, "demo") == {"0017".rjust(255, "a")}
    query = json.dumps({"in": {"name": [0] * (CHARACTERS_MAX // 2 - 20)}}, separators=",:")
    with stopwatch.case("query"):
        assert not await passing(parse_filter(query, ("name",)), ({"name": each} for each in NAMES))
    stopwatch.check()
