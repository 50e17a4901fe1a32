"""Templates at the stated limits, through the Orchestration API. No step of the loop may take long meanwhile."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

import pytest
import trio

from ringstead.services.controller.wire import encode_answer
from scheduler.parsing.parser_pool import open_parser_pool
from scheduler.requests.stacks import ShowStack, ShowStackDocuments
from scheduler.stacks.hot import limits
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import ServedApi, served_api
from tests.scheduler.served import served_cloud
from tests.support.loop_time import MAX_STEP_CPU_S, measured_loop
from tests.support.sizes import full_size_only

pytestmark = pytest.mark.slow

V1 = "/orchestration/v1/demo"
VERSION = {"heat_template_version": "2021-04-16"}
READS = ("", "/outputs", "/resources?nested_depth=9&with_detail=true", "/events?nested_depth=9", "/template", "/files")


@dataclass
class Case:
    """`ends` is part of the stack's last state and reason, or of the refusal."""

    template: dict | str
    files: dict[str, str] = field(default_factory=dict)
    ends: str = "CREATE_COMPLETE"

    def body(self) -> bytes:
        text = self.template if isinstance(self.template, str) else json.dumps(VERSION | self.template, indent=0)
        return json.dumps({"stack_name": "heavy", "template": text, "files": self.files}).encode()


def heat(kind: str, /, **properties: object) -> dict:
    return {"type": f"OS::Heat::{kind}", "properties": properties}


def repeated(template: object, count: int) -> dict:
    """A list of `count` squared items."""
    numbers = list(range(count))
    return {"repeat": {"for_each": {"%a%": numbers, "%b%": numbers}, "template": template}}


def value_of(name: str) -> dict:
    return {"get_attr": [name, "value"]}


def cloud_config() -> Case:
    config = heat("CloudConfig", cloud_config={"write_files": [{"content": {"get_file": "seed"}}]})
    return Case({"resources": {"config": config}}, {"seed": "INSERT INTO items VALUES (1);\n" * 35_000})


def mime_message() -> Case:
    message = 'Content-Type: multipart/mixed; boundary="b"\n\n' + "--b\n\nx\n" * 10_000 + "--b--\n"
    parts = [{"config": {"get_file": "mime"}, "type": "multipart"}, *[{"config": "x", "filename": "é " * 50}] * 999]
    return Case({"resources": {"message": heat("MultipartMime", parts=parts)}}, {"mime": message})


def long_outputs() -> Case:
    output = {"value": {"list_concat_unique": [value_of("list")]}}
    resources = {"list": heat("Value", value=repeated("%a%-%b%", 250))}
    return Case({"resources": resources, "outputs": {f"o{index}": output for index in range(12)}})


def long_texts() -> Case:
    """Each resource and each output has a text of its own."""
    texts = [{"list_join": ["", [value_of("first"), str(index)]]} for index in range(8)]
    resources = {f"r{index}": heat("Value", value=text) for index, text in enumerate(texts[:2])}
    outputs = {f"o{index}": {"value": text} for index, text in enumerate(texts[2:])}
    first = heat("Value", value={"get_file": "data"})
    return Case({"resources": resources | {"first": first}, "outputs": outputs}, {"data": "x" * 7_000_000})


def many_items() -> Case:
    value = {"type": "OS::Heat::Value", "properties": {"value": {"get_param": "list"}}}
    parameter = {"type": "json", "hidden": True, "default": [index / 7 for index in range(240_000)]}
    failing = heat("TestResource", fail=True) | {"depends_on": "value"}
    template = {"parameters": {"list": parameter}, "resources": {"value": value, "failing": failing}}
    return Case(template, ends="CREATE_FAILED")


def mistakes_in_a_long_file() -> Case:
    """Each output fails, and its message needs the line."""
    outputs = {f"o{index}": {"value": {"str_split": [",", value_of("text"), 9]}} for index in range(500)}
    parameters = {"padding": {"type": "json", "default": [1] * 200_000}}
    return Case({"parameters": parameters, "resources": {"text": heat("Value", value="a")}, "outputs": outputs})


def slow_pattern() -> Case:
    parameter = {"type": "string", "default": "a" * 5000, "constraints": [{"allowed_pattern": "(a*)*(a|aa)*b"}]}
    return Case({"parameters": {"word": parameter}}, ends="Parameter 'word' is invalid")


def millions_of_lists() -> Case:
    return Case('{"description": [' + "[]," * 2_700_000 + "[]]}", ends="this expands to more than 32 MiB")


def large_members() -> Case:
    member = heat("None", items=repeated("%index%-%a%", 40))
    return Case({"resources": {"group": heat("ResourceGroup", count=300, resource_def=member)}})


def many_dependencies() -> Case:
    firsts = {f"a{index}": heat("None") for index in range(450)}
    return Case({"resources": firsts | {f"b{name}": heat("None") | {"depends_on": list(firsts)} for name in firsts}})


def large_properties() -> Case:
    rules = [{"protocol": "tcp", "port_range_min": port, "port_range_max": port} for port in range(1, 6000)]
    group = {"type": "OS::Neutron::SecurityGroup", "properties": {"rules": rules}}
    return Case({"resources": {"group": group}}, ends="can have 20,000 items")


def largest_properties() -> Case:
    """These types look at each rule and each character. The cloud may refuse the group."""
    rules = [{"protocol": "tcp", "port_range_min": port, "port_range_max": port} for port in range(1, 999)]
    group = {"type": "OS::Neutron::SecurityGroup", "properties": {"rules": rules}}
    password = heat("RandomString", character_sequences=[{"sequence": "ab" * 500_000}])
    return Case({"resources": {"group": group, "password": password}}, ends="CREATE_")


def most_resources() -> Case:
    count = limits.RESOURCES_MAX
    resources = {f"r{index}": heat("Value", value={"get_param": f"p{index}"}) for index in range(count)}
    parameters = {f"p{index}": {"type": "string", "default": "x"} for index in range(count)}
    outputs = {f"o{index}": {"value": value_of(f"r{index}")} for index in range(count)}
    return Case({"parameters": parameters, "resources": resources, "outputs": outputs})


def most_nested_stacks() -> Case:
    inner = {"resources": {"value": heat("Value", value=1)}, "outputs": {"value": {"value": value_of("value")}}}
    group = heat("ResourceGroup", count=limits.RESOURCES_MAX // 2 - 1, resource_def={"type": "inner.yaml"})
    template = {"resources": {"group": group}, "outputs": {"all": {"value": value_of("group")}}}
    return Case(template, {"inner.yaml": json.dumps(VERSION | inner)})


CASES = [
    *(cloud_config, mime_message, long_outputs, long_texts, many_items, mistakes_in_a_long_file, slow_pattern),
    *(millions_of_lists, large_properties, largest_properties),
    *(pytest.param(each, marks=full_size_only) for each in (large_members, many_dependencies)),
    *(pytest.param(each, marks=full_size_only) for each in (most_resources, most_nested_stacks)),
]


async def ended(client, url: str) -> str:
    while True:
        stack = (await client.get(f"{url}?resolve_outputs=false")).raise_for_status().json()["stack"]
        if not stack["stack_status"].endswith("IN_PROGRESS"):
            return f"{stack['stack_status']}: {stack['stack_status_reason']}"
        await trio.sleep(0.5)


async def read(client, method: str, url: str, body: bytes | None = None) -> int:
    """Return the status. The client shares the loop, so it neither keeps nor parses the answer."""
    async with client.stream(method, url, content=body, timeout=None) as answer:
        async for _ in answer.aiter_raw():
            pass
    return answer.status_code


async def live(api: ServedApi, client, visitor, body: bytes) -> str:
    """Take a stack through its life, and return how its creation has ended."""
    assert (
        await read(client, "POST", f"{V1}/validate?show_nested=true", body.replace(b'"stack_name": "heavy", ', b""))
        < 500
    )
    assert await read(client, "POST", f"{V1}/stacks/preview", body) < 500
    answer = await client.post(f"{V1}/stacks", content=body, timeout=None)
    if answer.status_code != 201:
        return answer.text
    url = answer.headers["location"]
    outcome = await ended(client, url)
    for each in (*(url + suffix for suffix in READS), f"{V1}/stacks/detail?show_nested=false"):
        assert await read(client, "GET", each) == 200, each
    for tab in ("show", "events", "outputs", "parameters", "delete"):
        assert (await visitor.get(f"/stacks/{tab}", name="heavy")).status_code == 200
    for request in (ShowStack("heavy", "demo"), ShowStackDocuments("heavy", "demo")):
        encode_answer(request, await api.stacks.ask(request))
    assert await read(client, "PUT", f"{url}/preview", body) == 200
    assert await read(client, "PATCH", url, b"{}") == 202
    await ended(client, url)
    assert await read(client, "DELETE", url) == 204
    assert (await ended(client, url)).startswith("DELETE_COMPLETE")
    return outcome


@pytest.mark.parametrize("make", CASES)
async def test_no_template_holds_the_loop(make: Callable[[], Case], tmp_path) -> None:
    """It is validated, previewed, created, read in every way, updated and deleted."""
    case = make()
    body = case.body()
    async with open_parser_pool(), served_api(tmp_path, make_cloud=partial(served_cloud, in_threads=True)) as api:
        client = await api.user("demo", "ann")
        visitor = await new_visitor(api)
        with measured_loop() as loop:
            outcome = await live(api, client, visitor, body)
    assert case.ends in outcome
    assert loop.longest.cpu_s < MAX_STEP_CPU_S, loop.longest
