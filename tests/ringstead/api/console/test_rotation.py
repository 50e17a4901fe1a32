"""The console while the cluster key rotates."""

from __future__ import annotations

from pathlib import Path

from ringstead.api.console.frame.sessions import Sessions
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
