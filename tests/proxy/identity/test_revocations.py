"""Revoked rights stay revoked through cuts, failed writes and wrong clocks."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from proxy.identity.console_profiles import ConsoleProfiles
from proxy.identity.directory import IamUser
from proxy.identity.directory_store import read_directory, write_directory
from proxy.identity.identity import KNOWN_S, BadCredentials, Identity, UnknownAccessKey, UnknownUser
from proxy.identity.projects import Projects
from proxy.identity.users import with_profile
from proxy.store.cache import STALE_S
from proxy.store.model import Unavailable
from tests.proxy.store.records.site import A, B, C, Site, fails_on, site_of
from tests.support.small_cluster import CLUSTER_KEY

USER, KEY = "p:u", "AKIAX"


async def identity(site: Site, *reaches: int, ahead_s: int = 0) -> Identity:
    store = await site.proxy(*reaches, ahead_s=ahead_s)
    return Identity(store, CLUSTER_KEY, lambda: store.now_us() / 1e6, monotonic=site.monotonic)


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    """A cluster with one user."""
    monkeypatch.setattr("proxy.identity.passwords._scrypt", lambda password, salt: salt + password)
    async with site_of() as made:
        await (await identity(made)).add_user("p", "u", access_key=KEY, secret_key="s" * 20, password="pw")
        made.elapsed_s += 1
        yield made


async def test_a_minority_grants_nothing_at_a_new_proxy(site: Site) -> None:
    """A proxy that has seen nothing accepts no key, password or token from the replica that missed the removal."""
    operator = await identity(site, A, B)
    token, _ = operator.issue_token(await operator.show_user(USER))
    await operator.remove_user(USER)
    new = await identity(site, C)
    with pytest.raises(Unavailable):
        await new.by_access_key(KEY)
    with pytest.raises(Unavailable):
        await new.by_password(USER, "pw")
    with pytest.raises(Unavailable):
        await new.by_token(token)
    with pytest.raises(Unavailable):
        await new.list_users()
    with pytest.raises(Unavailable):
        await new.remove_user(USER)


async def test_a_cut_off_proxy_stops_after_the_stated_delay(site: Site) -> None:
    """A replica that keeps answering with the old record does not extend the grace."""
    proxy = await identity(site)
    await proxy.by_access_key(KEY)
    await (await identity(site, A, B)).switch_access_key(USER, KEY, disabled=True)
    await site.stop(A, B)
    site.elapsed_s += STALE_S - 1
    await proxy.by_access_key(KEY)
    site.elapsed_s += 1
    with pytest.raises(Unavailable):
        await proxy.by_access_key(KEY)


async def test_a_minority_that_knows_the_revocation_ends_the_grace(site: Site) -> None:
    """One replica with a newer record is enough to stop using the cached one."""
    proxy = await identity(site)
    await proxy.by_access_key(KEY)
    await (await identity(site, A, B)).switch_access_key(USER, KEY, disabled=True)
    await site.stop(B, C)
    site.elapsed_s += KNOWN_S
    with pytest.raises(Unavailable):
        await proxy.by_access_key(KEY)


async def test_a_failed_change_does_not_bring_a_user_back(site: Site) -> None:
    """A new password that failed on a fast clock loses to a later removal."""
    with fails_on(A):
        await (await identity(site, ahead_s=120)).set_password(USER, "new")
    await (await identity(site, B, C)).remove_user(USER)
    with pytest.raises(BadCredentials):
        await (await identity(site, A, B)).by_password(USER, "new")


async def test_no_such_key_stays_true(site: Site) -> None:
    """A key whose creation failed does not appear after its removal was refused."""
    with fails_on(A, after=1):
        await (await identity(site, ahead_s=120)).add_access_key(USER, "AKIAY", "t" * 20)
    with pytest.raises(UnknownAccessKey):
        await (await identity(site, B, C)).remove_access_key(USER, "AKIAY")
    with pytest.raises(UnknownAccessKey):
        await (await identity(site, A, B)).by_access_key("AKIAY")


async def test_a_failed_resumption_does_not_open_a_disabled_project(site: Site) -> None:
    """Disabling a project again ends a failed write that would clear its user's mark."""
    await Projects(await identity(site)).update("p", enabled=False)
    with fails_on(A):
        await (await identity(site, ahead_s=120)).change_profile(USER, lambda old: with_profile(old, suspended=False))
    await Projects(await identity(site, B, C)).update("p", enabled=False)
    with pytest.raises(UnknownAccessKey):
        await (await identity(site, A, B)).by_access_key(KEY)


async def test_a_removed_iam_user_stays_removed(site: Site) -> None:
    """Neither a failed change of the directory nor a minority brings an IAM user back."""
    store, user = await site.proxy(), IamUser(name="app", id="AIDA1", path="/", created_us=0)
    await write_directory(store, (await read_directory(store, "p")).with_(user))
    with fails_on(C):
        await (await identity(site, ahead_s=120)).set_password("p:app", "new")
    await (await identity(site, A, B)).remove_user("p:app")
    with pytest.raises(Unavailable):
        await read_directory(await site.proxy(C), "p")
    with pytest.raises(UnknownUser):
        await (await identity(site, B, C)).show_user("p:app")


async def test_a_minority_does_not_turn_the_second_factor_off(site: Site) -> None:
    """The replica that missed a new second factor does not decide a sign-in."""
    user = await (await identity(site)).show_user(USER)
    await ConsoleProfiles(await site.proxy(), CLUSTER_KEY).change(user, lambda old: old)
    await ConsoleProfiles(await site.proxy(A, B), CLUSTER_KEY).change(user, lambda old: replace(old, totp_secret="S"))
    with pytest.raises(Unavailable):
        await ConsoleProfiles(await site.proxy(C), CLUSTER_KEY).get(user, fresh=True)
