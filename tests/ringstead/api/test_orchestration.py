"""What the Orchestration API adds to the service: URLs, queries, bodies and its place in the catalog."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from ringstead.api.orchestration.bodies import BODY_BYTES_MAX
from scheduler.records import store
from scheduler.records.applications.stacks import StackSourceRecord
from scheduler.stacks.hot.sizes import LEFT_OUT
from tests.ringstead.api.support import served_api

pytestmark = pytest.mark.slow

V1 = "/orchestration/v1/demo"
EMPTY = {"heat_template_version": "2021-04-16"}
TEMPLATE = """
heat_template_version: 2021-04-16
parameters:
  text: {type: string, default: first}
resources:
  handle: {type: OS::Heat::WaitConditionHandle}
  value: {type: OS::Heat::TestResource, properties: {value: {get_param: text}}}
outputs:
  url: {value: {get_attr: [handle, endpoint]}}
"""


@pytest.fixture
async def api(tmp_path):
    async with served_api(tmp_path) as served:
        yield served


async def get(client, url):
    return (await client.get(url)).raise_for_status().json()


async def ended(client, url):
    """The stack, once its operation has succeeded."""
    while (stack := (await get(client, url))["stack"])["stack_status"].endswith("IN_PROGRESS"):
        pass
    assert stack["stack_status"].endswith("COMPLETE"), stack
    return (await get(client, url))["stack"]


async def create(client, name="web", template=TEMPLATE, **body):
    answer = await client.post(f"{V1}/stacks", json={"stack_name": name, "template": template, **body})
    assert answer.status_code == 201, answer.text
    await ended(client, answer.headers["location"])
    return answer.headers["location"]


async def test_a_number_in_the_body_keeps_its_spelling_for_a_string(api):
    """In the parameters, the environment and the template."""
    alice = await api.user()
    declared = '"a": {"type": "string"}, "b": {"type": "string"}, "n": {"type": "number"}, '
    declared += '"c": {"type": "string", "default": 3.30}'
    body = f"""{{"stack_name": "s", "template": {{"heat_template_version": "pike", "parameters": {{{declared}}}}},
        "parameters": {{"a": 1.10, "n": 4.50}}, "environment": {{"parameters": {{"b": 2.20}}}}}}"""
    answer = await alice.post(f"{V1}/stacks", content=body, headers={"content-type": "application/json"})
    shown = (await ended(alice, answer.headers["location"]))["parameters"]
    assert [shown[name] for name in "abcn"] == ["1.10", "2.20", "3.30", "4.5"]


async def test_stacks_are_filtered_sorted_and_paged(api):
    """The newest comes first, and hidden and deleted stacks appear only on request."""
    alice = await api.user()
    for name, tags in {"b": "x,y", "a": ["x"], "c": None, "h": "hidden", "d": ""}.items():
        url = await create(alice, name, EMPTY, tags=tags)
    await alice.delete(url)
    assert (await ended(alice, url))["deletion_time"]
    for query, names in {
        "": "cab",
        "sort_keys=stack_name&show_hidden=True&show_deleted=True": "abcdh",
        "tags=x,y": "b",
        "tags-any=x,y": "ab",
        "not_tags=x,y": "ca",
        "not_tags_any=x,y": "c",
        "name=a&name=c&status=COMPLETE&sort_dir=asc": "ac",
        "stack_status=DELETE_COMPLETE&show_deleted=1": "d",
    }.items():
        for path in ("stacks", "stacks/detail"):
            assert "".join(each["stack_name"] for each in (await get(alice, f"{V1}/{path}?{query}"))["stacks"]) == names
    first = await get(alice, f"{V1}/stacks?limit=2&with_count=true")
    assert (first["count"], len(first["stacks"])) == (3, 2)
    assert [each["stack_name"] for each in (await get(alice, first["links"][0]["href"]))["stacks"]] == ["b"]
    for query, status in {"colour=red": 400, "sort_keys=x": 400, "marker=x": 400, "global_tenant=1": 403}.items():
        assert (await alice.get(f"{V1}/stacks?{query}")).status_code == status


async def test_a_stack_is_found_only_where_it_is_meant(api):
    """Names hold in the token's project, administrators find any ID, and a name does not pass for an ID."""
    alice, root = await api.user(), await api.user("ops", "root", admin=True)
    url, ops = await create(alice), "/orchestration/v1/ops/stacks"
    assert (await alice.get(f"{V1}/stacks/web/events?limit=1")).headers["location"] == f"{url}/events?limit=1"
    assert (await alice.delete(f"{V1}/stacks/other/web")).status_code == 404
    assert (await alice.get(ops)).status_code == 403
    assert (await root.get(f"{ops}/web")).status_code == 404
    assert (await root.get(f"{ops}/{url[-36:]}", follow_redirects=True)).json()["stack"]["stack_name"] == "web"
    assert [each["project"] for each in (await get(root, f"{ops}?global_tenant=1"))["stacks"]] == ["demo"]


async def test_patch_keeps_what_put_resets(api):
    """Parameters and tags stay through a PATCH. The events since a marker show the change, with any filter."""
    alice = await api.user()
    url = await create(alice, tags="x", environment={"parameters": {"text": "second"}}, timeout_mins=5)
    (last,) = (await get(alice, f"{url}/events?limit=1"))["events"]
    for method, body, wanted in (
        ("PATCH", {}, ("second", ["x"], 5)),
        ("PUT", {"template": TEMPLATE}, ("first", [], 5)),
    ):
        (await alice.request(method, url, json=body)).raise_for_status()
        stack = await ended(alice, url)
        assert (stack["parameters"]["text"], stack["tags"], stack["timeout_mins"]) == wanted
    for path in ("resources/value/events?", "events?resource_name=value&"):
        events = (await get(alice, f"{url}/{path}sort_dir=asc&marker={last['id']}"))["events"]
        assert [each["resource_status"] for each in events] == ["UPDATE_IN_PROGRESS", "UPDATE_COMPLETE"]
    assert (await alice.get(f"{url}/resources/valeu/events")).status_code == 404


async def test_bad_bodies_are_refused_by_name(api):
    """Each gets a 400 with the field at fault, and files may exceed the limit of other APIs' bodies."""
    alice = await api.user()
    for body, words in (
        ({"template_url": f"{api.url}/web.yaml"}, "fetches no URL"),
        ({"adopt_stack_data": "{}"}, "external_id"),
        ({"template": None}, "template is required"),
        ({"template": [1]}, "template must be text"),
        ({"template": TEMPLATE.replace("TestResource", "TestResorce")}, "template:7"),
        ({"files": {"a": 1}}, "files.a"),
        ({"environment_files": [["a"]]}, "environment_files"),
        ({"parameters": {"txet": "a"}}, "txet"),
        ({"tags": {"a": 1}}, "tags"),
        ({"timeout_mins": -1}, "timeout_mins"),
        ({"stack_name": "a/b"}, "name"),
        ({"colour": "red"}, "colour"),
    ):
        for path in ("stacks", "stacks/preview"):
            answer = await alice.post(f"{V1}/{path}", json={"stack_name": "web", "template": TEMPLATE} | body)
            assert answer.status_code == 400, (path, body)
            assert words in answer.json()["error"]["message"]
    await create(alice, files=dict.fromkeys("abcd", "x" * 400_000))
    assert (await alice.post(f"{V1}/validate", content=b" " * (BODY_BYTES_MAX + 1))).status_code == 413


async def test_a_signal_needs_its_secret_and_no_log_shows_it(api):
    """It needs no token, and refusals quote the path without the secret."""
    alice, nobody = await api.user(), await api.client("no token")
    output = (await get(alice, f"{await create(alice)}/outputs/url"))["output"]["output_value"]
    *_, resource, secret = output.split("/")
    url = f"/orchestration/signal/{resource}/{secret}"
    with capture_logs() as logs:
        assert (await nobody.post(url)).status_code == 200
        assert (await nobody.post(url + "é")).status_code == 404
        assert (await nobody.post(url, content="{")).status_code == 400
        assert (await nobody.get(url)).status_code == 405
    assert resource in str(logs)
    assert secret not in str(logs)


async def test_a_restricted_credential_makes_no_stack(api):
    """It could otherwise give itself a lasting key."""
    alice = await api.user()
    url, body = await create(alice, template=EMPTY), {"stack_name": "other", "template": EMPTY}
    for unrestricted, statuses in ((False, (403, 403)), (True, (201, 202))):
        wanted = {"application_credential": {"name": f"ci-{unrestricted}", "unrestricted": unrestricted}}
        made = (await alice.post("/identity/v3/users/demo:alice/application_credentials", json=wanted)).json()
        login = {"application_credential": {key: made["application_credential"][key] for key in ("id", "secret")}}
        token = await alice.post(
            "/identity/v3/auth/tokens", json={"auth": {"identity": {"methods": [*login], **login}}}
        )
        client = await api.client(token.headers["x-subject-token"])
        answers = await client.post(f"{V1}/stacks", json=body), await client.put(url, json=body)
        assert tuple(each.status_code for each in answers) == statuses


async def test_an_operators_own_heat_replaces_ours_in_the_catalog(api):
    """Ours stays beside one in another region, and returns when theirs is disabled."""
    root, v3 = await api.user(name="root", admin=True), "/identity/v3"

    async def names():
        return [each["name"] for each in (await get(root, f"{v3}/services?type=orchestration"))["services"]]

    async def send(method, noun, key="", **fields):
        answer = await root.request(method, f"{v3}/{noun}s/{key}".rstrip("/"), json={noun: fields})
        return answer.raise_for_status().json()[noun]["id"]

    service, far = (
        await send("POST", "service", type="orchestration", name="real"),
        await send("POST", "region", id="far"),
    )
    endpoint = await send("POST", "endpoint", service_id=service, interface="public", url=api.url, region_id=far)
    assert sorted(await names()) == ["heat", "real"]
    await send("PATCH", "endpoint", endpoint, region_id=api.backend.config.region)
    assert await names() == ["real"]
    await send("PATCH", "service", service, enabled=False)
    assert "heat" in await names()


async def test_one_bad_stack_hides_no_other_in_a_list(api):
    """One has a damaged source, and one has huge parameters."""
    alice = await api.user()
    damaged = (await create(alice, "damaged")).rpartition("/")[2]
    await create(alice, "huge", parameters={"text": "x" * 300_000})
    await create(alice, "good")
    sources = store.TABLES[StackSourceRecord]
    damage = sources.update().where(sources.c.root_id == damaged).values(sealed=bytes(100))
    await api.cloud.service.tools.database.transact(lambda connection: connection.execute(damage))
    await api.stacks.crash()
    listed = {each["stack_name"]: each["parameters"] for each in (await get(alice, f"{V1}/stacks/detail"))["stacks"]}
    assert listed["good"]["text"] == "first"
    assert (listed["damaged"], listed["huge"]) == ({}, LEFT_OUT)


async def test_an_output_that_does_not_fit_beside_the_others_can_be_read_alone(api):
    """Those before it are shown."""
    alice = await api.user()
    outputs = {f"o{index}": {"value": {"get_file": "data"}} for index in range(9)}
    url = await create(alice, template=EMPTY | {"outputs": outputs}, files={"data": "x" * 4_000_000})
    *shown, last = (await get(alice, url))["stack"]["outputs"]
    assert {len(each["output_value"]) for each in shown} == {4_000_000}
    assert "ask for this output alone" in last["output_error"]
    assert len((await get(alice, f"{url}/outputs/o8"))["output"]["output_value"]) == 4_000_000


SECRETS = """
heat_template_version: 2021-04-16
parameters:
  password: {type: string, hidden: true}
resources:
  random: {type: OS::Heat::RandomString}
  keys: {type: OS::Nova::KeyPair, properties: {name: keys, save_private_key: true}}
  handle: {type: OS::Heat::WaitConditionHandle}
  value: {type: OS::Heat::Value, properties: {value: {get_param: password}}, metadata: {a: {get_param: password}}}
  stored: {type: OS::Barbican::Secret, properties: {payload: battery-staple}}
  box: {type: OS::Barbican::GenericContainer, properties: {secrets: [{name: a, ref: {get_resource: stored}}]}}
  group:
    type: OS::Heat::AutoScalingGroup
    properties: {min_size: 1, max_size: 2, resource: {type: OS::Heat::RandomString}}
  grow:
    type: OS::Heat::ScalingPolicy
    properties: {auto_scaling_group_id: {get_resource: group}, adjustment_type: exact_capacity, scaling_adjustment: 2}
  alarm:
    type: OS::Aodh::EventAlarm
    properties: {alarm_actions: [{get_attr: [grow, signal_url]}]}
outputs:
  random: {value: {get_attr: [random, value]}}
  member: {value: {get_attr: [group, resource.0.value]}}
  key: {value: {get_attr: [keys, private_key]}}
  handle: {value: {get_attr: [handle, endpoint]}}
  grow: {value: {get_attr: [grow, signal_url]}}
  password: {value: {get_attr: [value, value]}}
  payload: {value: {get_attr: [stored, decrypted_payload]}}
  size: {value: {get_attr: [group, current_size]}}
"""


async def credential_client(api, alice, *, unrestricted):
    wanted = {"application_credential": {"name": f"reader-{unrestricted}", "unrestricted": unrestricted}}
    made = (await alice.post("/identity/v3/users/demo:alice/application_credentials", json=wanted)).json()
    login = {"application_credential": {key: made["application_credential"][key] for key in ("id", "secret")}}
    token = await alice.post("/identity/v3/auth/tokens", json={"auth": {"identity": {"methods": [*login], **login}}})
    return await api.client(token.headers["x-subject-token"])


async def test_a_restricted_credential_reads_no_secret_by_any_route(api):
    """An unrestricted one reads them all. An alarm that is sent back as it was shown keeps its signal URL."""
    alice = await api.user()
    url = await create(alice, template=SECRETS, parameters={"password": "correct-horse"})
    outputs = {each["output_key"]: each["output_value"] for each in (await get(alice, url))["stack"]["outputs"]}
    assert outputs.pop("size") == 1
    # Of a URL its secret, and of a key a line from its middle, because JSON writes line breaks otherwise.
    secrets = [each.splitlines()[3] if "\n" in each else each.rpartition("/")[2] for each in outputs.values()]
    resources = (await get(alice, f"{url}/resources?nested_depth=2"))["resources"]
    paths = ["", "/outputs", "/events?nested_depth=2", "/resources?nested_depth=2&with_detail=true"]
    paths += ["/template", "/environment", "/files", *(f"/outputs/{key}" for key in outputs)]
    urls = [url + path for path in paths] + [f"{V1}/stacks/detail", "/alarming/v2/alarms"]
    for each in resources:
        own = each["links"][0]["href"]
        urls += [f"{own}?with_attr=show&with_attr=value&with_attr=members", f"{own}/metadata", f"{own}/events"]
    (box,) = (await get(alice, "/keymanager/v1/containers"))["containers"]
    stored = box["secret_refs"][0]["secret_ref"]
    urls += ["/keymanager/v1/secrets", "/keymanager/v1/containers", box["container_ref"], stored, f"{stored}/payload"]
    assert (await alice.get(f"{stored}/payload")).text == "battery-staple"
    revealing = {"template": SECRETS.replace(", hidden: true", "")}

    async def readable(client):
        answers = [await client.get(each) for each in urls] + [await client.patch(f"{url}/preview", json=revealing)]
        assert {each.status_code for each in answers} <= {200, 403}
        return [secret for secret in secrets if any(secret in each.text for each in answers)]

    restricted = await credential_client(api, alice, unrestricted=False)
    assert await readable(await credential_client(api, alice, unrestricted=True)) == secrets
    assert await readable(restricted) == []
    assert (await get(restricted, f"{url}/outputs/size"))["output"]["output_value"] == 1
    (alarm,) = await get(restricted, "/alarming/v2/alarms")
    (
        await restricted.put(f"/alarming/v2/alarms/{alarm['alarm_id']}", json=alarm | {"description": "x"})
    ).raise_for_status()
    (alarm,) = await get(alice, "/alarming/v2/alarms")
    assert (alarm["description"], alarm["alarm_actions"]) == ("x", [outputs["grow"]])
