"""Identity v3, after Keystone's api-ref (v3 and v3-ext). It has no microversions."""

import re
from functools import partial

from ringstead.api.identity.api import API
from tests.ringstead.api.answers.shapes import TIME_US, TIME_US_Z, TIME_Z, URL, optional
from tests.ringstead.api.answers.tour import Answer, Reference, Tour
from tests.ringstead.api.support import PASSWORD, served_api

SELF = {"self": URL}
PAGES = {"self": URL, "previous": None, "next": (None, URL)}
NAMED = {"id": str, "name": str}
IN_DOMAIN = NAMED | {"domain": NAMED}
INTERFACE = ("public", "internal", "admin")
VERSION = {
    "id": re.compile(r"v3\.\d+"),
    "status": "stable",
    "updated": TIME_Z,
    "links": [{"rel": "self", "href": URL}],
    "media-types": [{"base": "application/json", "type": "application/vnd.openstack.identity-v3+json"}],
}
PLACE = {"id": str, "interface": INTERFACE, "region": str | None, "region_id": str | None, "url": URL}
CATALOG = [NAMED | {"type": str, "endpoints": [PLACE]}]
UNSCOPED = {
    "methods": [("password", "token", "application_credential")],
    "user": IN_DOMAIN | {"password_expires_at": None},
    "audit_ids": [str],
    "issued_at": TIME_US_Z,
    "expires_at": TIME_US_Z,
}
SCOPED = UNSCOPED | {"roles": [NAMED], "catalog": CATALOG}
FOR_PROJECT = SCOPED | {"project": IN_DOMAIN, "is_domain": False}
PARTIES = {"trustor_user": {"id": str}, "trustee_user": {"id": str}}
TOKENS = {
    "unscoped": UNSCOPED,
    "project": FOR_PROJECT,
    "system": SCOPED | {"system": {"all": True}},
    "trust": FOR_PROJECT | {"OS-TRUST:trust": {"id": str, "impersonation": bool, **PARTIES}},
    "credential": FOR_PROJECT | {"application_credential": NAMED | {"restricted": bool}},
}
SUBJECT = {"x-subject-token": str}
LINKED = NAMED | {"links": SELF}
DOMAIN = LINKED | {"description": str, "enabled": bool, "options": dict}
PROJECT = DOMAIN | {"domain_id": str, "parent_id": str, "is_domain": False, "tags": [str]}
USER = LINKED | {"domain_id": str, "enabled": bool, "password_expires_at": None, "options": dict}
USER |= {name: optional(str) for name in ("default_project_id", "description", "email")}
GROUP = LINKED | {"description": str, "domain_id": str}
ROLE = LINKED | {"description": str | None, "domain_id": None, "options": dict}
SERVICE = LINKED | {"type": str, "description": str, "enabled": bool}
ENDPOINT = PLACE | {
    "service_id": str,
    "enabled": bool,
    "links": SELF,
    "name": optional(str),
    "description": optional(str),
}
REGION = {"id": str, "description": str, "parent_region_id": str | None, "links": SELF}
APPLICATION = LINKED | {"description": str | None, "user_id": str, "project_id": str, "roles": [NAMED]}
APPLICATION |= {"unrestricted": bool, "expires_at": (None, TIME_US), "access_rules": list}
KEY = {"id": str, "access": str, "secret": str, "user_id": str, "tenant_id": str, "trust_id": None, "links": SELF}
TRUST = {"id": str, "trustor_user_id": str, "trustee_user_id": str, "project_id": str, "impersonation": bool}
TRUST |= {"expires_at": (None, TIME_US_Z), "remaining_uses": int | None, "links": SELF}
TRUST |= {"redelegation_count": int, "redelegated_trust_id": None}
WHOLE_TRUST = TRUST | {"roles": [ROLE], "roles_links": PAGES}
INFERENCES = {"prior_role": LINKED, "implies": [LINKED]}
INFERENCE = {"role_inference": {"prior_role": LINKED, "implies": LINKED}, "links": SELF}
DONE = Answer(204)
HOLDERS = [
    f"/v3/{scope}/{holder}/roles"
    for scope in ("projects/{project}", "system")
    for holder in ("users/{user}", "groups/{group}")
]
APPLICATIONS, KEYS = "/v3/users/{user}/application_credentials", "/v3/users/{user}/credentials/OS-EC2"
TRUSTS, TAGS, MEMBERS = "/v3/OS-TRUST/trusts", "/v3/projects/{project}/tags", "/v3/groups/{group}/users"
IMPLIES = "/v3/roles/{role}/implies"
KINDS = {
    "domain": DOMAIN,
    "project": PROJECT,
    "user": USER,
    "group": GROUP,
    "role": ROLE,
    "region": REGION,
    "service": SERVICE,
    "endpoint": ENDPOINT,
}
"""They are listed, created, shown, changed and deleted alike."""


def many(name: str, shape: dict) -> Answer:
    return Answer(200, {name: [shape], "links": PAGES})


def assignments(role: dict, thing: dict) -> Answer:
    scope = ({"project": thing}, {"system": {"all": True}})
    links = {"assignment": URL, "membership": optional(URL), "prior_role": optional(URL)}
    holder = {"user": optional(thing), "group": optional(thing)}
    return many("role_assignments", {"role": role, "scope": scope, "links": links, **holder})


ANSWERS = {
    "GET /": Answer(300, {"versions": {"values": [VERSION]}}, {"location": URL}),
    "GET /v3": Answer(200, {"version": VERSION}),
    "GET /v3/": Answer(200, {"version": VERSION}),
    **{f"POST /v3/auth/tokens {kind}": Answer(201, {"token": shape}, SUBJECT) for kind, shape in TOKENS.items()},
    **{f"GET /v3/auth/tokens {kind}": Answer(200, {"token": shape}, SUBJECT) for kind, shape in TOKENS.items()},
    "DELETE /v3/auth/tokens": DONE,
    "GET /v3/auth/catalog": Answer(200, {"catalog": CATALOG, "links": PAGES}),
    "GET /v3/auth/projects": many("projects", PROJECT),
    "GET /v3/auth/domains": many("domains", DOMAIN),
    "GET /v3/auth/system": Answer(200, {"system": [{"all": True}], "links": SELF}),
    "PUT /v3/regions/{region}": Answer(201, {"region": REGION}),
    f"GET {TAGS}": Answer(200, {"tags": [str]}),
    f"PUT {TAGS}": Answer(200, {"tags": [str]}),
    f"DELETE {TAGS}": DONE,
    f"PUT {TAGS}/{{tag}}": Answer(201, None, {"location": URL}),
    **{f"{method} {TAGS}/{{tag}}": DONE for method in ("GET", "DELETE")},
    "GET /v3/users/{user}/projects": many("projects", PROJECT),
    "GET /v3/users/{user}/groups": many("groups", GROUP | {"membership_expires_at": None}),
    "POST /v3/users/{user}/password": DONE,
    f"GET {MEMBERS}": many("users", USER),
    **{f"{method} {MEMBERS}/{{user}}": DONE for method in ("PUT", "GET", "DELETE")},
    **{f"GET {path}": many("roles", ROLE) for path in HOLDERS},
    **{f"{method} {path}/{{role}}": DONE for path in HOLDERS for method in ("PUT", "GET", "DELETE")},
    "GET /v3/role_assignments": assignments({"id": str}, {"id": str}),
    "GET /v3/role_assignments names": assignments(NAMED, IN_DOMAIN),
    "GET /v3/role_inferences": many("role_inferences", INFERENCES),
    f"GET {IMPLIES}": Answer(200, {"role_inference": INFERENCES, "links": SELF}),
    f"PUT {IMPLIES}/{{implied}}": Answer(201, INFERENCE),
    f"GET {IMPLIES}/{{implied}}": Answer(200, INFERENCE),
    f"DELETE {IMPLIES}/{{implied}}": DONE,
    f"POST {APPLICATIONS}": Answer(201, {"application_credential": APPLICATION | {"secret": str}}),
    f"GET {APPLICATIONS}": many("application_credentials", APPLICATION),
    f"GET {APPLICATIONS}/{{credential}}": Answer(200, {"application_credential": APPLICATION}),
    f"DELETE {APPLICATIONS}/{{credential}}": DONE,
    f"POST {KEYS}": Answer(201, {"credential": KEY}),
    f"GET {KEYS}": many("credentials", KEY),
    f"GET {KEYS}/{{access_key}}": Answer(200, {"credential": KEY}),
    f"DELETE {KEYS}/{{access_key}}": DONE,
    f"POST {TRUSTS}": Answer(201, {"trust": WHOLE_TRUST}),
    f"GET {TRUSTS}": many("trusts", TRUST),
    f"GET {TRUSTS}/{{trust}}": Answer(200, {"trust": WHOLE_TRUST}),
    f"GET {TRUSTS}/{{trust}}/roles": many("roles", ROLE),
    f"GET {TRUSTS}/{{trust}}/roles/{{role}}": Answer(200, {"role": ROLE}),
    f"DELETE {TRUSTS}/{{trust}}": DONE,
}
for _noun, _shape in KINDS.items():
    ANSWERS |= {
        f"GET /v3/{_noun}s": many(f"{_noun}s", _shape),
        f"POST /v3/{_noun}s": Answer(201, {_noun: _shape}),
        f"GET /v3/{_noun}s/{{{_noun}}}": Answer(200, {_noun: _shape}),
        f"PATCH /v3/{_noun}s/{{{_noun}}}": Answer(200, {_noun: _shape}),
        f"DELETE /v3/{_noun}s/{{{_noun}}}": DONE,
    }


async def create(t: Tour, noun: str, **fields) -> None:
    t.ids[noun] = (await t.call(f"POST /v3/{noun}s", {noun: fields}, admin=True))[noun]["id"]
    await t.call(f"PATCH /v3/{noun}s/{{{noun}}}", {noun: {"description": "changed"}}, admin=True)


async def log_in(t: Tour, kind: str, method: str, proof: dict, scope: object = None) -> dict[str, str]:
    await t.call(
        f"POST /v3/auth/tokens {kind}", {"auth": {"identity": {"methods": [method], method: proof}, "scope": scope}}
    )
    subject = {"X-Subject-Token": t.last.headers["x-subject-token"]}
    await t.call(f"GET /v3/auth/tokens {kind}", admin=True, headers=subject)
    return subject


async def delegate(t: Tour) -> None:
    """Alice's credentials, her trust to the new user, and every kind of token."""
    by_password = {"user": {"id": t.ids["user"], "password": PASSWORD}}
    trust = {"trustor_user_id": "demo:alice", "trustee_user_id": t.ids["user"], "project_id": "demo"}
    trust |= {"impersonation": True, "roles": [{"name": "member"}], "expires_at": "2999-01-01T00:00:00Z"}
    t.ids |= {"user": "demo:alice", "role": "member"}
    t.ids["trust"] = (await t.call(f"POST {TRUSTS}", {"trust": trust}))["trust"]["id"]
    wanted = {"name": "ci", "secret": "s3cret", "expires_at": "2999-01-01T00:00:00"}
    made = await t.call(f"POST {APPLICATIONS}", {"application_credential": wanted})
    t.ids["credential"] = made["application_credential"]["id"]
    t.ids["access_key"] = (await t.call(f"POST {KEYS}", {"tenant_id": "demo"}))["credential"]["access"]
    subject = await log_in(t, "unscoped", "password", by_password, "unscoped")
    by_token = {"id": subject["X-Subject-Token"]}
    await log_in(t, "project", "token", by_token, {"project": {"id": t.ids["project"]}})
    await log_in(t, "system", "token", by_token, {"system": {"all": True}})
    await log_in(t, "trust", "token", by_token, {"OS-TRUST:trust": {"id": t.ids["trust"]}})
    await log_in(t, "credential", "application_credential", {"id": t.ids["credential"], "secret": "s3cret"})
    await t.call("DELETE /v3/auth/tokens", admin=True, headers=subject)
    for method in ("GET", "DELETE"):
        for route in ANSWERS:
            if route.startswith(tuple(f"{method} {path}" for path in (TRUSTS, APPLICATIONS, KEYS))):
                await t.call(route)


async def tour(t: Tour) -> None:
    root = partial(t.call, admin=True)
    await create(t, "domain", name="lab", enabled=False)
    for noun in ("project", "group", "role"):
        await create(t, noun, name="web")
    await create(t, "user", name="bob", password=PASSWORD, email="bob@example.com")
    t.ids |= {"region": "north", "tag": "blue", "implied": "reader"}
    await root("PUT /v3/regions/{region}", {"region": {}})
    await create(t, "region", parent_region_id="north")
    await create(t, "service", type="dns", name="designate")
    await create(t, "endpoint", service_id=t.ids["service"], interface="public", url="https://dns.example.com")
    await root(f"PUT {TAGS}", {"tags": ["red"]})
    for route in ANSWERS:
        if route.startswith("PUT") and route not in t.called:
            await root(route)
    own = dict(t.ids)
    await delegate(t)
    t.ids |= own
    await root("GET /v3/role_assignments names", params={"effective": "", "include_names": "true"})
    for route in ANSWERS:
        if route.startswith("GET") and route not in t.called:
            await root(route)
    await t.call("POST /v3/users/{user}/password", {"user": {"original_password": PASSWORD, "password": "another"}})
    last = [f"DELETE /v3/{noun}s/{{{noun}}}" for noun in reversed(KINDS)]
    for route in reversed(ANSWERS):
        if route.startswith("DELETE") and route not in (*t.called, *last):
            await root(route)
    for route in last:
        await root(route)


REFERENCE = Reference(
    API,
    ANSWERS,
    tour,
    error={"error": {"code": int, "title": str, "message": str}},
    serve=partial(served_api, with_cloud=False),
)
