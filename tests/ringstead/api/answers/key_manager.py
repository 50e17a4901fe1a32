"""Barbican's API reference, for secrets, without microversions."""

import re

from ringstead.api.balancer.key_manager import API
from tests.ringstead.api.answers.shapes import URL, optional
from tests.ringstead.api.answers.tour import Answer, Reference, Tour
from tests.ringstead.api.test_orchestration import ended
from tests.support.balancers import certificate_pem

TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{6})?")
ERROR = {"code": int, "title": str, "description": str}
VERSION = {
    "id": "v1",
    "status": "stable",
    "links": [{"rel": str, "href": URL, "type": optional(str)}],
    "media-types": [{"base": "application/json", "type": "application/vnd.openstack.key-manager-v1+json"}],
}
SECRET = {
    "algorithm": str | None,
    "bit_length": int | None,
    "content_types": {"default": str},
    "created": TIME,
    "creator_id": str | None,
    "expiration": (TIME, None),
    "mode": str | None,
    "name": str,
    "secret_ref": URL,
    "secret_type": str,
    "status": "ACTIVE",
    "updated": TIME,
}
CONTAINER = {
    "consumers": list,
    "container_ref": URL,
    "created": TIME,
    "creator_id": str | None,
    "name": str,
    "secret_refs": [{"name": str, "secret_ref": URL}],
    "status": "ACTIVE",
    "type": "generic",
    "updated": TIME,
}
TEMPLATE = {
    "heat_template_version": "2021-04-16",
    "resources": {
        "secret": {"type": "OS::Barbican::Secret", "properties": {"payload": "a password"}},
        "container": {
            "type": "OS::Barbican::GenericContainer",
            "properties": {"secrets": [{"name": "db", "ref": {"get_resource": "secret"}}]},
        },
    },
}
ANSWERS = {
    "GET /": Answer(300, {"versions": {"values": [VERSION]}}),
    "GET /v1": Answer(200, {"version": VERSION}),
    "POST /v1/secrets": Answer(201, {"secret_ref": URL}, {"location": URL}),
    "GET /v1/secrets": Answer(
        200, {"secrets": [SECRET], "total": int, "next": optional(URL), "previous": optional(URL)}
    ),
    "GET /v1/secrets/{secret}": Answer(200, SECRET),
    "GET /v1/secrets/{secret}/payload": Answer(403, ERROR),
    "GET /v1/containers": Answer(200, {"containers": [CONTAINER], "total": int}),
    "GET /v1/containers/{container}": Answer(200, CONTAINER),
    "DELETE /v1/secrets/{secret}": Answer(204),
}


async def _follow_a_container(t: Tour) -> None:
    """Go from the list of containers to a payload, as an application does."""
    made = await t.alice.post("/orchestration/v1/demo/stacks", json={"stack_name": "app", "template": TEMPLATE})
    await ended(t.alice, made.headers["location"])
    (container,) = (await t.call("GET /v1/containers"))["containers"]
    t.ids["container"] = container["container_ref"].rpartition("/")[2]
    url = container["secret_refs"][0]["secret_ref"]
    assert (await t.alice.get(url)).json()["expiration"] is None
    assert (await t.alice.get(f"{url}/payload")).content == b"a password"
    assert (await t.alice.delete(url)).status_code == 409


async def tour(t: Tour) -> None:
    for name in ("one", "two"):
        made = await t.call("POST /v1/secrets", {"name": name, "payload": certificate_pem().decode()})
        assert t.last.headers["location"] == made["secret_ref"]
    refused = await t.alice.post("/keymanager/v1/secrets", json={"payload": "a password"})
    assert "only TLS certificates" in refused.json()["description"]
    t.ids["secret"] = made["secret_ref"].rpartition("/")[2]
    assert "next" in await t.call("GET /v1/secrets", params={"limit": 1})
    await _follow_a_container(t)
    for route in ANSWERS:
        if not route.startswith("POST "):
            await t.call(route)


REFERENCE = Reference(API, ANSWERS, tour, ERROR, lambda path: path.rstrip("/"))
