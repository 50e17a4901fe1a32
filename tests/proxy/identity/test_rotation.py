"""Tokens and sessions end with the cluster key that signed them. Stored secrets stay readable."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from proxy.identity.identity import KNOWN_S, Identity, origin_of
from proxy.identity.logins import Logins
from proxy.identity.sessions import Session
from proxy.identity.users import BadCredentials, CorruptRecord
from tests.proxy.store.records.site import Site, site_of
from tests.support.rotating_keys import RotatingKeys


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    async with site_of() as made:
        yield made


async def test_a_token_counts_until_its_key_ends(site: Site) -> None:
    keys, store = RotatingKeys(), site.small.store
    identity, thief = Identity(store, keys, monotonic=site.monotonic), Identity(store, keys().present)
    user = (await identity.add_user("p", "ada")).user
    old, _ = identity.issue_token(user)
    keys.rotate()
    new, _ = identity.issue_token(user)
    assert (await identity.by_token(old)).name == (await thief.by_token(old)).name == "ada"
    with pytest.raises(BadCredentials):
        await thief.by_token(new)
    keys.end_earlier()
    site.elapsed_s += KNOWN_S
    with pytest.raises(BadCredentials):
        await identity.by_token(old)
    assert (await identity.by_token(new)).name == "ada"
    lagging = RotatingKeys()
    lagging.stage()
    assert (await Identity(store, lagging).by_token(new)).name == "ada"


async def test_an_exchanged_token_ends_with_the_key_of_the_first(site: Site) -> None:
    keys = RotatingKeys()
    identity = Identity(site.small.store, keys)
    logins, user = Logins(identity), (await identity.add_user("p", "ada")).user
    old, _ = identity.issue_token(user, life_s=2**31)
    keys.rotate()
    new, _ = identity.issue_token(user)
    of_old, of_new = [logins.text(await logins.by_token(each)) for each in (old, new)]
    of_old = logins.text(await logins.by_token(of_old))
    assert await identity.login(of_old)
    keys.end_earlier()
    with pytest.raises(BadCredentials):
        await identity.login(of_old)
    assert await identity.login(of_new)


async def test_a_session_counts_until_its_key_ends(site: Site) -> None:
    keys, store = RotatingKeys(), site.small.store
    identity, thief = Identity(store, keys, monotonic=site.monotonic), Identity(store, keys().present)
    made = await identity.add_user("p", "ada")
    session = Session(origin_of(made.user, made.access_key, made.secret_key), 0, 2**40)
    old = identity.session_tokens.issue(session)
    keys.rotate()
    new = identity.session_tokens.issue(session)
    assert (await identity.by_access_key(old.access_key, old.token.encode()))[1] == old.secret_key
    assert thief.session_tokens.open(new.access_key, new.token.encode()) is None
    keys.end_earlier()
    site.elapsed_s += KNOWN_S
    with pytest.raises(BadCredentials):
        await identity.by_access_key(old.access_key, old.token.encode())
    assert (await identity.by_access_key(new.access_key, new.token.encode()))[1] == new.secret_key


async def test_access_keys_and_passwords_outlast_a_rotation(site: Site) -> None:
    keys, store = RotatingKeys(), site.small.store
    identity, thief = Identity(store, keys), Identity(store, keys().present)
    old = await identity.add_user("p", "ada")
    assert len((await identity.record("p:ada")).salt) == 16
    keys.rotate(now=True)
    new = await identity.add_user("p", "bob")
    for made in (old, new):
        assert (await identity.by_access_key(made.access_key))[1] == made.secret_key
        assert await identity.by_password(made.user.full_name, made.password)
    with pytest.raises(CorruptRecord):
        await thief.by_access_key(new.access_key)
