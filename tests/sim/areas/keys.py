"""Users, access keys, IAM rights and the keyring under wrong clocks, outages and dying proxies.

Invariants: no revoked right works after its stated delay, no acknowledged change is undone, and every object decrypts.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import replace
from random import Random
from typing import Any
from unittest.mock import patch

from proxy.identity.user_store import UserStore, _user
from proxy.identity.users import UserRecord, decode_record
from proxy.store.cache import Cache
from proxy.store.encryption.secret_copies import SecretCopies
from proxy.store.model import NoSuchObject, Unavailable
from proxy.store.names import ObjectName
from proxy.store.records.ballots import Ballots
from proxy.store.records.stored import Record, StoredRecords
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.areas import keys_workload
from tests.sim.shape import Shape

STALE_S = 6.0
"""The product's grace is a minute. A short one needs only short outages to be tested."""


def _shape(shape: Shape, random: Random) -> Shape:
    shape = small(shape, random)
    machines = random.choice((3, 3, 4))
    return replace(shape, machines=machines, direct=shape.direct[:2], daemons=(), stale_s=STALE_S, round_s=20.0)


async def _nothing(*_: Any) -> None:
    return None


async def _no_ballot(*_: Any) -> int:
    return 0


def _without_ballots() -> AbstractContextManager[object]:
    """Writes are ordered by the writers' clocks."""
    return patch.multiple(Ballots, store=_nothing, highest=_no_ballot)


def _without_copies() -> AbstractContextManager[object]:
    """Secrets are only in the keyring."""
    return patch.multiple(SecretCopies, keep=_nothing, keep_all=_nothing)


def _reads_from_a_minority() -> AbstractContextManager[object]:
    """What one replica has counts where no majority answers."""
    read = StoredRecords.read

    async def read_any(records: StoredRecords, name: ObjectName, **how: Any) -> Record:
        with suppress(Unavailable):
            return await read(records, name, **how)
        return await records.read_degraded(name)

    return patch.object(StoredRecords, "read", read_any)


@contextmanager
def _removes_without_a_majority() -> Iterator[None]:
    """A user is removed like any object: handoffs may take the tombstone."""
    careful = UserStore.remove

    async def remove(users: UserStore, full_name: str) -> UserRecord:
        try:
            _, data = await users._store.read_object(*_user(full_name))
            await users._store.delete_object(*_user(full_name))
        except NoSuchObject:
            return await careful(users, full_name)
        return decode_record(full_name, data)

    with patch.object(UserStore, "remove", remove):
        yield


def _grace_without_end() -> AbstractContextManager[object]:
    """A proxy goes on with what it last read for as long as the store is away."""

    def fall_back(cache: Cache[Any], name: str, error: Exception) -> tuple[Any] | None:
        cached = cache._values.get(name)
        return (cached[2],) if cached is not None and isinstance(error, Unavailable) else None

    return patch.object(Cache, "_fall_back", fall_back)


AREA = Area(
    keys_workload.KeysWorkload,
    busy_s=15.0,
    fault_intervals_s=(5.0, 30.0),
    shape=_shape,
    canaries=(
        Canary(
            "a failed write from a fast clock wins",
            (1,),
            replaced=_without_ballots,
            kinds=MILD,
            focus={"subject": "access_key", "machines": 3},
        ),
        Canary(
            "a secret is only in the keyring",
            (1,),
            replaced=_without_copies,
            kinds=MILD,
            focus={"subject": "keyring_of_two_releases"},
        ),
        Canary(
            "a minority grants a right",
            (1,),
            replaced=_reads_from_a_minority,
            kinds=MILD,
            focus={"subject": "access_key"},
        ),
        Canary(
            "a user is removed without a majority",
            (3,),
            replaced=_removes_without_a_majority,
            kinds=MILD,
            focus={"subject": "leaver", "machines": 4},
        ),
        Canary(
            "a cut-off proxy never forgets",
            (2,),
            replaced=_grace_without_end,
            kinds=MILD,
            focus={"subject": "password"},
        ),
    ),
)
