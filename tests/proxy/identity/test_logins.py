"""Logging in by name, token and application credential; revoking; limits on guessing."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from proxy.identity.identity import KNOWN_S
from proxy.identity.logins import Logins
from proxy.identity.members import Members
from proxy.identity.passwords import PER_CLIENT, PER_USER, FailureLimiter
from proxy.identity.profiles import REVOKED_MAX, ProjectRole
from proxy.identity.users import BadCredentials, InvalidUser, NoAccess, TooManyFailures, with_profile
from tests.proxy.iam.client import Proxy
from tests.support.small_cluster import small_cluster


@pytest.fixture
async def proxy() -> AsyncIterator[Proxy]:
    """A proxy whose store has the user main:ada with the password `pw`."""
    async with small_cluster(devices=1) as small:
        proxy = Proxy(small.store)
        await proxy.identity.add_user("main", "ada", password="pw")
        yield proxy


@pytest.mark.slow
async def test_namesakes_are_told_apart(proxy: Proxy) -> None:
    """A name is enough while it is unique; then the project or the ID decides."""
    logins = Logins(proxy.identity)
    assert (await logins.by_password("ada", "pw", client=None)).user.project == "main"
    await proxy.identity.add_user("lab", "ada", password="pw")
    with pytest.raises(BadCredentials):
        await logins.by_password("ada", "pw", client=None)
    assert (await logins.by_password("ada", "pw", client=None, project="lab")).user.full_name == "lab:ada"
    with pytest.raises(NoAccess):
        await logins.by_password("main:ada", "pw", client=None, project="lab")


async def test_revocation_reaches_other_proxies(proxy: Proxy) -> None:
    """A token ends alone, the first of a login ends those made from it, and a full list ends all."""
    logins, there = Logins(proxy.identity), Proxy(proxy.store)
    first, other = [await logins.by_password("ada", "pw", client=None, project=name) for name in ("", "main")]
    one, two = [await logins.by_token(logins.text(first), "main") for _ in range(2)]

    async def works(login) -> bool:
        there.ahead_s += KNOWN_S
        return (await there.swift("HEAD", "/v1/AUTH_main", {"x-auth-token": logins.text(login)})).status == 204

    assert [await works(login) for login in (first, one, two)] == [False, True, True]
    await logins.revoke(one.token)
    assert [await works(login) for login in (one, two)] == [False, True]
    await logins.revoke(first.token)
    assert [await works(login) for login in (two, other)] == [False, True]
    expired = dict.fromkeys(map(str, range(REVOKED_MAX)), 1)
    await proxy.identity.change_profile("main:ada", lambda record: with_profile(record, revoked=expired))
    await logins.revoke(one.token)
    assert [await works(login) for login in (one, other)] == [False, True]
    full = dict.fromkeys(map(str, range(REVOKED_MAX)), first.token.expires_s)
    await proxy.identity.change_profile("main:ada", lambda record: with_profile(record, revoked=full))
    await logins.revoke(one.token)
    assert [await works(login) for login in (one, other)] == [False, False]


@pytest.mark.slow
async def test_an_application_credential_keeps_its_bounds(proxy: Proxy) -> None:
    """Its tokens keep its role, project and expiry, also when exchanged."""
    identity = proxy.identity
    logins, members, user = Logins(identity), Members(identity), await identity.by_password("main:ada", "pw")
    await members.set_user_role("main:ada", "default", ProjectRole.MEMBER, present=True)
    with pytest.raises(InvalidUser):
        await members.create_credential(user, "ci", ProjectRole.ADMIN)
    made, secret = await members.create_credential(user, "ci", ProjectRole.READER, expires_s=identity.clock() + 3600)
    text = logins.text(await logins.by_token(logins.text(await logins.by_credential(made.id, secret, client=None))))
    assert (await identity.by_token(text)).role is ProjectRole.READER
    for project in ("default", ""):
        with pytest.raises(NoAccess):
            await logins.by_token(text, project)
    proxy.ahead_s += 3600
    with pytest.raises(BadCredentials):
        await identity.by_token(text)
    with pytest.raises(NoAccess, match="expired"):
        await logins.by_credential(made.id, secret, client=None)


@pytest.mark.slow
async def test_swift_limits_wrong_passwords(proxy: Proxy) -> None:
    """After ten failures even the right password gets 429, until the time in Retry-After has passed."""

    async def attempt(password: str):
        return await proxy.swift("GET", "/auth/v1.0", {"x-auth-user": "main:ada", "x-auth-key": password})

    assert {(await attempt("wrong")).status for _ in range(PER_USER.burst)} == {401}
    refused = await attempt("pw")
    assert refused.status == 429
    assert await proxy.identity.by_password("main:ada", "pw", "192.0.2.1")
    proxy.ahead_s += int(refused.headers["retry-after"])
    assert (await attempt("pw")).status == 200


@pytest.mark.parametrize(
    "client", ["192.0.2.1:{}", "[2001:db8::{}]:80", "unknown, through 192.0.2.1:{} (not among trusted_proxies)"]
)
def test_a_client_is_limited_across_names_and_ports(client: str) -> None:
    """Other names, ports and addresses of a /64 share one limit, which also holds for a check that began earlier."""
    limiter = FailureLimiter(lambda: 0.0)

    def fail_often() -> None:
        for number in range(PER_CLIENT.burst):
            with pytest.raises(BadCredentials), limiter.attempt(f"user{number}", client.format(number)):
                raise BadCredentials

    with pytest.raises(TooManyFailures), limiter.attempt("ada", client.format(999)):
        fail_often()
