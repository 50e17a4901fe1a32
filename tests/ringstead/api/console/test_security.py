"""Sessions, CSRF, rate limits, second factors, and the rule of every route."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from proxy.identity.console_profiles import ConsoleProfile
from proxy.identity.members import Members
from proxy.identity.passwords import PER_USER, FailureLimiter
from proxy.identity.profiles import ProjectRole
from proxy.store.model import InsufficientStorage
from ringstead.api.console.app import ROUTES
from ringstead.api.console.frame.routes import ADMIN, MEMBER, PUBLIC
from ringstead.api.console.frame.sessions import IDLE_S, LIFE_S
from ringstead.api.console.security import codes
from tests.ringstead.api.console.visitor import Visitor, new_visitor
from tests.ringstead.api.support import PASSWORD, ServedApi, served_api

SECRET = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ"
"""That of RFC 6238's test vectors."""


@pytest.fixture
async def api(tmp_path):
    """Without a cloud, and with clocks that stand still."""
    async with served_api(tmp_path, with_cloud=False) as served:
        served.backend.identity.failures = FailureLimiter(lambda: 1.0)
        advance(served, 0)
        yield served


def advance(api: ServedApi, by_s: float) -> None:
    now_s = api.backend.clock() + by_s
    object.__setattr__(api.backend, "clock", lambda: now_s)


def next_code(api: ServedApi) -> str:
    advance(api, codes.STEP_S)
    return codes.totp(SECRET).generate(api.backend.clock()).decode()


async def with_app(api: ServedApi) -> list[str]:
    """Create alice with an authenticator app; -> her recovery codes."""
    done = await (await new_visitor(api)).do("/account/add-app", secret=SECRET, code=next_code(api), password=PASSWORD)
    return re.findall(r"\w{4}-\w{4}-\w{4}-\w{4}", done["html"])


async def attempt(api: ServedApi, password: str = PASSWORD, **more: str) -> int:
    return (await Visitor(await api.client()).post("/session", user="alice", password=password, **more)).status_code


@pytest.mark.slow
async def test_every_route_enforces_its_rule(tmp_path):
    """Strangers get nowhere, readers neither to what changes a project nor to administration, and none is offered."""
    assert len({route.path for route in ROUTES}) == len(ROUTES)
    assert {route.path for route in ROUTES if route.rule is PUBLIC} <= {"/sign-in", "/session", "/vnc"}
    async with served_api(tmp_path) as api:
        stranger, reader = Visitor(await api.client()), await new_visitor(api, role=ProjectRole.READER)
        menus = [await reader.get(route.path) for route in ROUTES if route.menu]
        assert {answer.status_code for answer in menus} <= {200, 403}
        offered = set(re.findall(r'="/console(/[^"?]*)', "".join(answer.text for answer in menus)))
        for route in (route for route in ROUTES if route.rule is not PUBLIC):
            send = Visitor.get if route.kind == "page" else Visitor.post
            assert (await send(stranger, route.path)).status_code == (303 if route.kind == "page" else 401)
            if route.rule in (ADMIN, MEMBER) or (route.rule.needs_cloud and route.kind == "action"):
                assert (await send(reader, route.path)).status_code == 403, route.path
                assert route.path not in offered


@pytest.mark.medium
async def test_signing_in_leads_to_our_own_pages_only(api):
    """The root leads to the form, the cookie is hidden from scripts, and `next` can't name another site."""
    await new_visitor(api)
    client = await api.client()
    form = await client.get("/", follow_redirects=True)
    assert form.url.path == "/console/sign-in"
    assert "default-src 'none'" in form.headers["content-security-policy"]
    assert "unsafe" not in form.headers["content-security-policy"]
    answer = await Visitor(client).post("/session", user=" alice ", password=PASSWORD, next="//elsewhere.invalid/")
    assert answer.json()["go"] == "/console/"
    assert "HttpOnly" in answer.headers["set-cookie"]
    assert (await client.get("/console/")).status_code == 200


@pytest.mark.medium
async def test_a_change_needs_the_token_and_the_origin(api):
    """Not a GET, another session's token, nor a page on another port of the same host signs the user out."""
    alice, bob = await new_visitor(api), await new_visitor(api, name="bob")
    await alice.get("/sign-out")
    for headers in (
        {},
        {"X-CSRF-Token": "none"},
        {"X-CSRF-Token": bob.token},
        {"X-CSRF-Token": alice.token, "Sec-Fetch-Site": "same-site"},
        {"X-CSRF-Token": alice.token, "Origin": "http://127.0.0.1:1"},
    ):
        assert (await alice.client.post("/console/sign-out", headers=headers)).status_code == 403
    assert await alice.is_signed_in()


async def test_a_page_of_one_project_cannot_act_on_another(api):
    """Switching needs a role there, and ends the CSRF token of pages that are still open."""
    alice = await new_visitor(api)
    assert (await alice.post("/project", project="default")).status_code == 403
    await Members(api.backend.identity).set_user_role("demo:alice", "default", ProjectRole.READER, present=True)
    await alice.do("/project", project="default")
    assert (await alice.post("/account/end-sessions")).status_code == 403
    assert "reader in default" in (await alice.get("/account")).text


@pytest.mark.medium
@pytest.mark.parametrize("path", ["/sign-out", "/account/end-sessions", "/account/password"])
async def test_a_copied_cookie_ends(api, path):
    """Signing out, signing others out and a new password all end a copy of the cookie."""
    alice, copy = await new_visitor(api), Visitor(await api.client())
    copy.client.cookies.update(alice.client.cookies)
    assert await copy.is_signed_in()
    await alice.do(path, password=PASSWORD, new_password="another one", repetition="another one")
    assert not await copy.is_signed_in()
    assert await alice.is_signed_in() == (path != "/sign-out")


@pytest.mark.medium
async def test_cookies_are_not_unquoted(api, monkeypatch):
    """Python's unquoting can take quadratic time. The session is found among other cookies without it."""
    alice, copy = await new_visitor(api), Visitor(await api.client())
    ((name, value),) = alice.client.cookies.items()
    monkeypatch.setattr("starlette.requests.cookie_parser", None)
    copy.client.headers["Cookie"] = 'a="' + "\\x" * 4000 + f'"; {name}=old; b; {name}={value}; x{name}=c'
    assert await copy.is_signed_in()


@pytest.mark.slow
async def test_sessions_expire(api):
    """Live updates don't keep a session open; activity does, up to its lifetime."""
    idle, active = await new_visitor(api), await new_visitor(api, name="bob")
    idle.client.headers["X-Background"] = "1"
    step_s = IDLE_S - 10
    for elapsed_s in range(step_s, LIFE_S + step_s, step_s):
        advance(api, step_s)
        assert await idle.is_signed_in() == (elapsed_s < IDLE_S)
        assert await active.is_signed_in() == (elapsed_s < LIFE_S)


@pytest.mark.slow
@pytest.mark.parametrize("guess", [{"password": "a wrong guess"}, {"code": "a wrong guess"}])
async def test_guessing_is_limited_and_recorded(api, guess):
    """After a few failures even the right answer is refused, and the audit log has the failures without the guess."""
    await with_app(api)
    assert {await attempt(api, **guess) for _ in range(PER_USER.burst)} == {403}
    assert await attempt(api, code=next_code(api)) == 429
    entries, _ = await api.backend.audit.search("denied alice", "", 50)
    assert len(entries) == PER_USER.burst
    assert "guess" not in repr(entries)


@pytest.mark.medium
async def test_each_code_signs_in_once(api):
    """The password alone gives no session, and neither an app's code nor a recovery code works twice."""
    recovery = await with_app(api)
    visitor = Visitor(await api.client())
    await visitor.do("/session", user="alice", password=PASSWORD)
    assert not await visitor.is_signed_in()
    for code in (next_code(api), recovery[0].upper()):
        await Visitor(await api.client()).sign_in("alice", code=code)
        assert await attempt(api, code=code) == 403


@pytest.mark.medium
async def test_full_disks_lock_nobody_out(api):
    """An app's code works, once, while the store takes no writes."""
    await with_app(api)

    async def full(*_):
        raise InsufficientStorage("all devices are full")

    api.backend.store.put_object = full
    code = next_code(api)
    await Visitor(await api.client()).sign_in("alice", code=code)
    assert await attempt(api, code=code) == 403


@pytest.mark.medium
async def test_second_factors_change_only_with_the_password(api):
    """A session alone can't add one."""
    alice = await new_visitor(api)
    assert (await alice.post("/account/add-app", secret=SECRET, code=next_code(api), password="no")).status_code == 403
    await Visitor(await api.client()).sign_in("alice")


def test_codes_are_those_of_the_rfc():
    """RFC 6238's code for 1111111109 works one step early and late, not two, and not after too many wrong ones."""
    profile = ConsoleProfile(totp_secret=SECRET)
    accepted = [bool(codes.spend(profile, "081 804", 1111111109 + off_s)) for off_s in (-60, -30, 0, 30, 60)]
    assert accepted == [False, True, True, True, False]
    assert codes.spend(replace(profile, wrong_codes=codes.WRONG_CODES_MAX), "081804", 1111111109) is None


@pytest.mark.medium
async def test_a_guest_sees_nothing_of_the_project(api):
    """Neither its buckets nor its usage."""
    guest = await new_visitor(api, role=ProjectRole.GUEST)
    await api.backend.store.create_container("AUTH_demo", b"hidden-bucket", {})
    for path in ("/", "/buckets"):
        page = await guest.get(path)
        assert (page.status_code, "hidden-bucket" in page.text, "Objects: " in page.text) == (200, False, False)
    for path in ("/usage", "/usage/export"):
        assert (await guest.get(path)).status_code == 403
    for page in ("browse", "settings", "access", "lifecycle", "uploads"):
        assert (await guest.get(f"/buckets/{page}", bucket="hidden-bucket")).status_code == 403, page
