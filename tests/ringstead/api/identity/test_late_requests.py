"""Requests that overlap with a change of their user, and a node whose clock is wrong."""

from __future__ import annotations

import time

import pytest

from proxy.identity.identity import Identity
from proxy.identity.members import Members
from tests.ringstead.api.identity.support import Caller
from tests.ringstead.api.identity.test_trusts import TRUSTS, WANTED
from tests.ringstead.api.support import KEY, PASSWORD

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_created_again", [False, True])
async def test_an_ended_token_leaves_nothing_that_lasts(root: Caller, is_created_again: bool) -> None:
    """A node that still has it cached stores no trust, credential or key in the user's present record."""
    identity, alice = root.api.backend.identity, await root.login("alice")
    other_node, now_s = Identity(root.api.backend.store, KEY), time.monotonic()
    identity._monotonic = identity._records._monotonic = lambda: now_s
    assert await alice.is_valid()
    if is_created_again:
        await other_node.remove_user("demo:alice")
        await other_node.add_user("demo", "alice")
    else:
        await other_node.set_password("demo:alice", "another password")
    before = await other_node.users.read("demo:alice")
    statuses = [
        await alice.status(f"POST {TRUSTS}", **WANTED),
        await alice.status("POST users/demo:alice/application_credentials", name="late"),
        (await alice.send("POST users/demo:alice/credentials/OS-EC2", {})).status_code,
    ]
    assert (statuses, await other_node.users.read("demo:alice")) == ([401] * 3, before)


async def test_an_old_password_does_not_undo_a_reset(root: Caller, monkeypatch) -> None:
    """An administrator sets a password while the user's own change is under way."""
    identity = root.api.backend.identity
    hash_password = identity.hash_password

    async def after_reset(password: str) -> tuple[bytes, bytes]:
        await Identity(identity.store, KEY).set_password("demo:alice", "the reset one")
        return await hash_password(password)

    monkeypatch.setattr(identity, "hash_password", after_reset)
    body = {"user": {"original_password": PASSWORD, "password": "the late one"}}
    assert (await root.send("POST users/demo:alice/password", body)).status_code == 401
    assert await Identity(identity.store, KEY).by_password("demo:alice", "the reset one")


async def test_a_slow_deletion_leaves_the_next_users_name(root: Caller, monkeypatch) -> None:
    """The user is created again and renamed before the deletion has cleaned up."""
    identity = root.api.backend.identity
    remove_user = identity.remove_user

    async def replaced(user_id: str) -> None:
        await remove_user(user_id)
        await identity.add_user("demo", "alice", password=PASSWORD)
        await Members(identity).rename_user(user_id, "alicia")

    monkeypatch.setattr(identity, "remove_user", replaced)
    await root("DELETE users/demo:alice")
    assert await root.login_status("alicia") == 201


async def test_a_clock_that_is_ahead_revives_no_token(root: Caller) -> None:
    """A revocation on that node keeps the earlier ones, which look expired there."""
    identity = root.api.backend.identity

    async def revoked() -> Caller:
        alice = await root.login("alice")
        await root.api.backend.logins.revoke((await identity.login(alice.text)).token)
        return alice

    first = await revoked()
    identity.clock = lambda: time.time() + 10**8
    await revoked()
    identity.clock = time.time
    assert not await first.is_valid()
