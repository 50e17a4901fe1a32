"""Users on a real store: made, found, changed, removed."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import AsyncIterator

import pytest
import trio
import trio.testing

from proxy.identity.access_keys import KeyLimits
from proxy.identity.identity import (
    AccessKeyTaken,
    BadCredentials,
    CorruptRecord,
    Identity,
    IdentityBusy,
    InvalidUser,
    UnknownAccessKey,
    UnknownUser,
    User,
    UserExists,
)
from proxy.identity.passwords import PASSWORD_WAITERS_MAX
from proxy.identity.user_store import ACCESS_KEYS, ACCOUNT, USERS, BytesBody
from proxy.store.cache import STALE_S
from proxy.store.model import PutObjectRequest, Unavailable
from tests.support.small_cluster import CLUSTER_KEY, SmallCluster, small_cluster


class Time:
    """Seconds since 1970, moved by the test."""

    def __init__(self) -> None:
        self.now_s = 1_800_000_000.0

    def __call__(self) -> float:
        return self.now_s


class Town:
    """A store and two processes that know its users."""

    def __init__(self, cluster: SmallCluster) -> None:
        self.cluster = cluster
        self.store = cluster.store
        self.time = Time()
        self.here, self.there = self.identity(), self.identity()

    def identity(self, key: bytes = CLUSTER_KEY) -> Identity:
        """What one more process knows."""
        return Identity(self.store, key, self.time, monotonic=self.time)


@pytest.fixture
async def town() -> AsyncIterator[Town]:
    """An empty cluster."""
    async with small_cluster(devices=3) as cluster:
        yield Town(cluster)


async def test_a_user_is_found_in_every_way(town: Town) -> None:
    """By access key, by password, by token, at every process."""
    new = await town.here.add_user("science", "ada", display_name="Ada L.", email="ada@example.org", admin=True)
    user = new.user
    assert (user.account, user.display_name, user.email, user.admin) == (
        "AUTH_science",
        "Ada L.",
        "ada@example.org",
        True,
    )
    assert user.access_keys == (new.access_key,)
    assert await town.there.by_access_key(new.access_key) == (user, new.secret_key)
    assert await town.there.by_password("science:ada", new.password) == user
    token, life_s = town.here.issue_token(user)
    assert life_s == 24 * 3600
    assert await town.there.by_token(token) == user
    assert town.there.known_token(token.encode()) == user
    assert await town.there.show_user("science:ada") == user
    assert new.secret_key not in repr(new)


async def test_given_keys_and_passwords_are_taken(town: Town) -> None:
    """An operator may choose them; what makes no sense is refused before anything is stored."""
    new = await town.here.add_user("p", "u", access_key="AKIAX", secret_key="s" * 20, password="pw")
    assert (new.access_key, new.secret_key, new.password) == ("AKIAX", "s" * 20, "pw")
    for wrong in (
        {"access_key": "AKIAY"},
        {"access_key": "a b", "secret_key": "s" * 20},
        {"access_key": "AKIAY", "secret_key": "short"},
        {"password": ""},
        {"email": "a\nb"},
    ):
        with pytest.raises(InvalidUser):
            await town.here.add_user("p", "v", **wrong)
    with pytest.raises(InvalidUser):
        await town.here.add_user("p:q", "v")
    assert [user.full_name for user in await town.here.list_users()] == ["p:u"]


async def test_names_and_keys_are_unique(town: Town) -> None:
    """A second user of the name, or with the key, is refused, and the first is as before."""
    await town.here.add_user("p", "u", access_key="AKIAX", secret_key="s" * 20)
    with pytest.raises(UserExists):
        await town.there.add_user("p", "u", access_key="AKIAY", secret_key="t" * 20)
    with pytest.raises(AccessKeyTaken):
        await town.there.add_user("p", "v", access_key="AKIAX", secret_key="t" * 20)
    with pytest.raises(UnknownAccessKey):
        await town.there.by_access_key("AKIAY")
    assert (await town.there.by_access_key("AKIAX"))[1] == "s" * 20
    assert [user.name for user in await town.here.list_users()] == ["u"]


@pytest.mark.slow
async def test_racing_commands(town: Town) -> None:
    """Of many who add the same user at once exactly one succeeds, and the keys of the others are free again."""
    done: list[str] = []

    async def add(number: int) -> None:
        try:
            await town.identity().add_user("p", "u", access_key=f"AKIA{number}", secret_key="s" * 20)
        except UserExists:
            return
        done.append(f"AKIA{number}")

    async with trio.open_nursery() as nursery:
        for number in range(4):
            nursery.start_soon(add, number)
    assert len(done) == 1
    assert (await town.here.show_user("p:u")).access_keys == tuple(done)
    for number in range(4):
        if f"AKIA{number}" not in done:
            await town.here.add_access_key("p:u", f"AKIA{number}", "t" * 20)


@pytest.mark.slow
async def test_a_removed_user_is_gone_within_seconds(town: Town) -> None:
    """Other processes notice when what they know is too old; keys and name can be used again, tokens can't."""
    new = await town.here.add_user("p", "u", access_key="AKIAX", secret_key="s" * 20, password="pw")
    token, _ = town.here.issue_token(new.user)
    for identity in (town.here, town.there):
        await identity.by_token(token)
        await identity.by_access_key("AKIAX")
        await identity.by_password("p:u", "pw")
    await town.here.remove_user("p:u")
    town.time.now_s += 5.1
    for identity in (town.here, town.there):
        with pytest.raises(BadCredentials):
            await identity.by_token(token)
        with pytest.raises(UnknownAccessKey):
            await identity.by_access_key("AKIAX")
        with pytest.raises(BadCredentials):
            await identity.by_password("p:u", "pw")
    with pytest.raises(UnknownUser):
        await town.here.remove_user("p:u")
    again = await town.here.add_user("p", "u", access_key="AKIAX", secret_key="t" * 20, password="pw")
    assert again.user.id == new.user.id
    with pytest.raises(BadCredentials):
        await town.there.by_token(token)
    assert (await town.there.by_access_key("AKIAX"))[1] == "t" * 20


@pytest.mark.slow
async def test_a_new_password_ends_tokens(town: Town) -> None:
    """The old password and the tokens got with it are worth nothing any more; access keys are as before."""
    new = await town.here.add_user("p", "u", password="old")
    token, _ = town.here.issue_token(await town.there.by_password("p:u", "old"))
    await town.there.by_token(token)
    await town.here.set_password("p:u", "new")
    town.time.now_s += 5.1
    with pytest.raises(BadCredentials):
        await town.there.by_token(token)
    with pytest.raises(BadCredentials):
        await town.there.by_password("p:u", "old")
    assert (await town.there.by_password("p:u", "new")).name == "u"
    assert (await town.there.by_access_key(new.access_key))[1] == new.secret_key


async def test_several_access_keys(town: Town) -> None:
    """Keys are added and taken one by one."""
    await town.here.add_user("p", "u", access_key="AKIA1", secret_key="s" * 20)
    key, secret = await town.here.add_access_key("p:u")
    assert (await town.there.by_access_key(key))[1] == secret
    await town.here.remove_access_key("p:u", "AKIA1")
    assert (await town.here.show_user("p:u")).access_keys == (key,)
    with pytest.raises(UnknownAccessKey):
        await town.here.remove_access_key("p:u", "AKIA1")
    with pytest.raises(UnknownAccessKey):
        await town.there.by_access_key("AKIA1")
    with pytest.raises(AccessKeyTaken):
        await town.here.add_user("p", "v", access_key=key, secret_key="s" * 20)


@pytest.mark.medium
async def test_a_new_key_works_at_once_everywhere(town: Town) -> None:
    """Also at a process that has the user's record of before in its cache."""
    old = await town.here.add_user("p", "u")
    await town.there.by_access_key(old.access_key)
    key, secret = await town.here.add_access_key("p:u")
    assert (await town.there.by_access_key(key))[1] == secret


@pytest.mark.medium
async def test_a_key_is_refused_everywhere_within_seconds(town: Town) -> None:
    """Disabled or removed here, it ends at another process five seconds later, however it was asked for in between."""
    new = await town.here.add_user("p", "u")
    limits = KeyLimits(buckets=(b"backups",))
    key, secret = await town.here.add_access_key("p:u", note="restic", limits=limits)
    user, found = await town.there.by_access_key(key)
    assert (user.full_name, user.limits, found) == ("p:u", limits, secret)
    assert (await town.there.by_access_key(new.access_key))[0].limits is None
    for end in ("disable", "remove"):
        if end == "disable":
            await town.here.switch_access_key("p:u", key, disabled=True)
        else:
            await town.here.remove_access_key("p:u", key)
        with pytest.raises(UnknownAccessKey):
            await town.here.by_access_key(key)
        town.time.now_s += 4.9
        await town.there.by_access_key(key)
        town.time.now_s += 0.2
        with pytest.raises(UnknownAccessKey):
            await town.there.by_access_key(key)
        if end == "disable":
            await town.here.switch_access_key("p:u", key, disabled=False)
            town.time.now_s += 5.1
            assert (await town.there.by_access_key(key))[0].limits == limits
    assert (await town.there.by_access_key(new.access_key))[1] == new.secret_key
    assert [user.full_name for user in await town.there.list_users()] == ["p:u"]


async def test_what_a_process_derives_from_a_record_ends_with_it(town: Town) -> None:
    """A key first used when its user's record was cached for a while is not cached for longer than the record."""
    new = await town.here.add_user("p", "u", password="pw")
    key, _ = await town.here.add_access_key("p:u")
    token, _ = town.here.issue_token(new.user)
    await town.there.by_access_key(new.access_key)
    town.time.now_s += 4.9
    await town.there.by_access_key(key)
    await town.there.by_token(token)
    await town.here.remove_user("p:u")
    town.time.now_s += 0.2
    with pytest.raises(UnknownAccessKey):
        await town.there.by_access_key(key)
    with pytest.raises(BadCredentials):
        await town.there.by_token(token)


async def test_keys_expire(town: Town) -> None:
    """On time, however lately they were used; a key that has expired already is not made."""
    await town.here.add_user("p", "u")
    expires_us = int((town.time.now_s + 3) * 1_000_000)
    key, _ = await town.here.add_access_key("p:u", expires_us=expires_us)
    town.time.now_s += 2.9
    await town.there.by_access_key(key)
    town.time.now_s += 0.2
    for identity in (town.here, town.there):
        with pytest.raises(UnknownAccessKey):
            await identity.by_access_key(key)
    with pytest.raises(InvalidUser, match="expired"):
        await town.here.add_access_key("p:u", expires_us=expires_us)


async def test_keys_are_listed_and_found_by_name(town: Town) -> None:
    """Of one user or of all, with what is known of them; those that work no more, too."""
    first = await town.here.add_user("p", "u")
    await town.here.add_user("p", "v")
    key, _ = await town.here.add_access_key("p:v", note="web", limits=KeyLimits(read_only=True))
    await town.here.switch_access_key("p:v", key, disabled=True)
    listed = {known.access_key: (user.name, known) for user, known in await town.there.list_access_keys()}
    assert len(listed) == 3
    assert listed[key][0] == "v"
    assert (listed[key][1].note, listed[key][1].disabled) == ("web", True)
    assert [known.access_key for _, known in await town.there.list_access_keys("p:u")] == [first.access_key]
    assert await town.there.owner_of_access_key(key) == "p:v"
    for wrong in ("AKIANOT", "no key"):
        with pytest.raises(UnknownAccessKey, match=wrong):
            await town.there.owner_of_access_key(wrong)
    with pytest.raises(UnknownAccessKey):
        await town.here.switch_access_key("p:u", key, disabled=False)


async def test_a_key_without_its_owner_is_free(town: Town) -> None:
    """A command that died between key and record leaves a key that lets nobody in and anybody take it."""
    await town.here.add_user("p", "u")
    await town.store.put_object(ACCOUNT, ACCESS_KEYS, b"AKIAX", BytesBody(b"p:ghost"), PutObjectRequest())
    await town.store.put_object(ACCOUNT, ACCESS_KEYS, b"AKIAY", BytesBody(b"p:u"), PutObjectRequest())
    for key in ("AKIAX", "AKIAY"):
        with pytest.raises(UnknownAccessKey):
            await town.here.by_access_key(key)
    await town.here.add_access_key("p:u", "AKIAX", "s" * 20)
    await town.here.add_user("p", "v", access_key="AKIAY", secret_key="s" * 20)
    assert (await town.here.by_access_key("AKIAX"))[0].name == "u"
    assert (await town.here.by_access_key("AKIAY"))[0].name == "v"


@pytest.mark.parametrize("how", ["cut", "flip", "append", "prefix", "other key", "text"])
async def test_tokens_that_were_tampered_with(town: Town, how: str) -> None:
    """Any change, and another cluster's signature, make a token worthless."""
    new = await town.here.add_user("p", "u")
    token, _ = town.here.issue_token(new.user)
    changed = {
        "cut": token[:-4],
        "flip": token[:20] + ("A" if token[20] != "A" else "B") + token[21:],
        "append": token + "AAAA",
        "prefix": token[7:],
        "other key": town.identity(b"x" * 32).issue_token(new.user)[0],
        "text": "AUTH_tk\udcff\n=",
    }[how]
    with pytest.raises(BadCredentials):
        await town.here.by_token(changed)


async def test_tokens_expire(town: Town) -> None:
    """To the second, however lately they were seen."""
    new = await town.here.add_user("p", "u")
    token, life_s = town.here.issue_token(new.user)
    town.time.now_s += life_s - 2
    await town.here.by_token(token)
    town.time.now_s += 2
    with pytest.raises(BadCredentials):
        await town.here.by_token(token)


async def test_passwords_are_checked_one_at_a_time(town: Town, monkeypatch: pytest.MonkeyPatch) -> None:
    """While one hash runs, a limited number of logins wait, the rest are refused, and a known password still works."""
    await town.here.add_user("p", "u", password="pw")
    user = await town.here.by_password("p:u", "pw")
    may_finish = threading.Event()
    errors = Counter()

    def held_hash(password: bytes, salt: bytes) -> bytes:
        may_finish.wait()  # a hash that ended early would make room for another login
        return bytes(32)

    async def guess(number: int) -> None:
        with pytest.raises((IdentityBusy, BadCredentials)) as caught:
            await town.here.by_password("p:u", f"guess {number}")
        errors[caught.type] += 1

    monkeypatch.setattr("proxy.identity.passwords._scrypt", held_hash)
    accepted = 1 + PASSWORD_WAITERS_MAX
    async with trio.open_nursery() as nursery:
        try:
            for number in range(accepted + 5):
                nursery.start_soon(guess, number)
            await trio.testing.wait_all_tasks_blocked()
            assert errors == {IdentityBusy: 5}
            assert await town.here.by_password("p:u", "pw") == user
        finally:
            may_finish.set()
    assert errors == {IdentityBusy: 5, BadCredentials: accepted}


async def test_users_are_known_while_the_store_is_away() -> None:
    """A process that has lost every replica of the users still serves whom it knew, for a while, without waiting."""
    async with small_cluster(devices=3, local=False) as cluster:
        town = Town(cluster)
        new = await town.here.add_user("p", "u", password="pw")
        token, _ = town.here.issue_token(new.user)
        await town.here.by_token(token)
        nodes = list(cluster.nodes.values())
        for node in nodes:
            await node.stop()
        await cluster.until_connected(connected=False, nodes=nodes)
        town.time.now_s += 6
        for _ in range(100):
            assert await town.here.by_token(token) == new.user
        town.time.now_s += STALE_S
        with pytest.raises(Unavailable):
            await town.here.by_token(token)


async def test_damaged_records(town: Town) -> None:
    """A record that makes no sense, or that another cluster's key sealed, is said to be so."""
    await town.identity(b"x" * 32).add_user("p", "u", access_key="AKIAX", secret_key="s" * 20)
    with pytest.raises(CorruptRecord):
        await town.here.by_access_key("AKIAX")
    await town.store.put_object(ACCOUNT, USERS, b"p:u", BytesBody(b"rubbish"), PutObjectRequest())
    with pytest.raises(CorruptRecord):
        await town.there.show_user("p:u")


async def test_an_empty_cluster_has_no_users(town: Town) -> None:
    """Nothing is made by asking."""
    assert await town.here.list_users() == []
    with pytest.raises(UnknownUser):
        await town.here.show_user("p:u")
    with pytest.raises(UnknownUser):
        await town.here.show_user("no colon")
    with pytest.raises(UnknownAccessKey):
        await town.here.by_access_key("AKIAX")
    with pytest.raises(BadCredentials):
        await town.here.by_password("p:u", "pw")
    assert isinstance(User("p", "u"), User)
