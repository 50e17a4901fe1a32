"""The console while the cluster key rotates."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest

from proxy.identity.identity import Identity
from proxy.identity.users import BadCredentials
from ringstead.api.console.frame.sessions import Sessions
from tests.ringstead.api.console.test_bucket_rights import ABOUT, alices_client
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import KEY, PASSWORD, served_api
from tests.support.rotating_keys import RotatingKeys


async def test_a_session_and_its_pages_work_until_their_key_ends(tmp_path: Path) -> None:
    keys = RotatingKeys(KEY)
    async with served_api(tmp_path, with_cloud=False, cluster_key=keys) as api:
        first = await new_visitor(api, name="ada")
        second = await new_visitor(api, name="bob")
        old_form_token, cookie_name = first.token, Sessions(api.backend).cookie_name
        keys.rotate()
        await second.do("/account/remove-app", password=PASSWORD)
        assert await first.is_signed_in()
        assert first.token != old_form_token
        third = await new_visitor(api, name="cleo")
        keys.end_earlier()
        assert not await first.is_signed_in()
        assert await third.is_signed_in()
        assert Sessions(api.backend).cookie_name == cookie_name


async def test_a_form_token_of_an_ended_key_is_refused(tmp_path: Path) -> None:
    keys = RotatingKeys(KEY)
    async with served_api(tmp_path, with_cloud=False, cluster_key=keys) as api:
        made = await api.backend.identity.add_user("demo", "ada")
        sessions = Sessions(api.backend)
        session = sessions.begin(made.user, await sessions.profiles.get(made.user))
        old = sessions.csrf_token(session, "demo")
        keys.rotate()
        assert old in sessions.accepted_csrf_tokens(session, "demo")
        keys.end_earlier()
        assert old not in sessions.accepted_csrf_tokens(session, "demo")


async def test_what_a_session_yields_ends_with_its_key(tmp_path: Path) -> None:
    """That is its token for another project, and its share links."""
    keys = RotatingKeys(KEY)
    async with served_api(tmp_path, with_cloud=False, cluster_key=keys) as api:
        alice = await new_visitor(api)
        await (await alices_client(api)).ask("PUT", "a")
        keys.rotate()
        await alice.do("/project", project="demo")
        assert await alice.is_signed_in()
        query = dict(parse_qsl(urlsplit((await alice.do("/buckets/object/share", **ABOUT, life="900"))["link"]).query))
        link = (query["X-Amz-Credential"].partition("/")[0], query["X-Amz-Security-Token"].encode())
        assert await api.backend.identity.by_access_key(*link)
        keys.end_earlier()
        assert not await alice.is_signed_in()
        with pytest.raises(BadCredentials):
            await Identity(api.backend.store, keys).by_access_key(*link)


async def test_a_renewed_cookie_ends_with_its_key_though_its_token_is_newer(tmp_path: Path) -> None:
    keys = RotatingKeys(KEY)
    async with served_api(tmp_path, with_cloud=False, cluster_key=keys) as api:
        user, sessions = (await api.backend.identity.add_user("demo", "ada")).user, Sessions(api.backend)
        keys.rotate()
        session = sessions.begin(user, await sessions.profiles.get(user))
        resumed, _ = await sessions.resume(sessions.cookie(replace(session, cluster_key=KEY)))
        renewed = sessions.cookie(resumed)
        assert await sessions.resume(renewed)
        keys.end_earlier()
        assert await sessions.resume(renewed) is None
        assert await sessions.resume(sessions.cookie(session))
