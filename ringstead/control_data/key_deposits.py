"""The cluster key's generations, kept on the data disks and sealed for the recovery key.

Problem: the generations are files on the system disks. If all those are lost after a rotation, the last backup may lack the
key that the surviving data needs.

Idea: one stored record holds *deposits*. The cluster can't open them, so each lists the ids and the progress of its
generations in the clear. A cluster without a recovery key stores only that list, which tells a restore what it lacks.

Invariants:
- A deposit is replaced only by one for the same recovery key that has all its generations, at no earlier stage.
- What a deposit holds counts only if it has the cluster's first key.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Final

from proxy.store.encryption.recovery_key import RecoveryKey, SiteKey
from proxy.store.model import Undecryptable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.store import ObjectStore
from ring.durable import seal, unseal
from ringstead.errors import RingsteadError
from ringstead.settings.key_generations import Generations

RECORD: Final = ObjectName(RESERVED_ACCOUNT, b"\x00key-deposits", b"deposits")
_MAGIC: Final = b"RSKEYDEP"
_VERSION: Final = 1
_PURPOSE: Final = b"ringstead key deposit 1"


@dataclass(frozen=True, slots=True)
class Deposit:
    """The generations that one node had at one time."""

    progress: dict[str, int]
    """By the generation's id: its stage, and one more if it has ended the earlier ones."""
    recovery_id: str = ""
    """Empty if the cluster had no recovery key."""
    sealed: str = field(default="", repr=False)
    """The generations in base64, if it had one."""

    @classmethod
    def of(cls, generations: Generations, site_key: SiteKey | None) -> Deposit:
        progress = {each.id: each.stage + each.has_ended_earlier for each in generations.all}
        if site_key is None:
            return cls(progress)
        sealed = site_key.seal_for_recovery(json.dumps(generations.as_plain()).encode(), _PURPOSE)
        return cls(progress, site_key.recovery_id, base64.b64encode(sealed).decode())

    def covers(self, other: Deposit) -> bool:
        """Whether the other one adds nothing to this one."""
        if other.recovery_id not in ("", self.recovery_id):
            return False
        return all(self.progress.get(key_id, 0) >= step for key_id, step in other.progress.items())

    def added_to(self, generations: Generations, key: RecoveryKey) -> Generations:
        """Return these generations with the deposited ones. Raises RingsteadError."""
        try:
            plain = key.unseal(base64.b64decode(self.sealed), _PURPOSE)
            merged = generations.merged(Generations.of(json.loads(plain)))
        except (Undecryptable, ValueError) as error:
            raise RingsteadError(f"the cluster keys on the disks can't be used: {error}") from error
        if missing_ids([self], merged):
            raise RingsteadError(
                "the cluster keys on the disks are incomplete; use a backup from after the last rotation"
            )
        return merged


async def deposit_keys(store: ObjectStore, generations: Generations) -> bool:
    """Store the generations, sealed for the recovery key. False if the cluster has none. Raises StoreError.

    The first key alone is not stored: every backup has it.
    """
    site_key = await store.keys.site_key()
    if generations.is_rotated:
        added = Deposit.of(generations, site_key)
        await store.records.change(RECORD, lambda data: _pack(_with_deposit(_unpack(data), added)))
    return site_key is not None


async def read_deposits(store: ObjectStore) -> list[Deposit]:
    """Return the deposits, the oldest first. This needs no key. Raises StoreError."""
    return _unpack((await store.records.read(RECORD)).data)


def missing_ids(deposits: Sequence[Deposit], generations: Generations) -> list[str]:
    """Return the ids of the keys that the deposits name and these generations lack."""
    named = {key_id for deposit in deposits for key_id in deposit.progress}
    return sorted(named - {each.id for each in generations.all})


def _with_deposit(deposits: list[Deposit], added: Deposit) -> list[Deposit]:
    if any(each.covers(added) for each in deposits):
        return deposits
    kept = [each for each in deposits if not added.covers(each)]
    return [*kept, added]


def _pack(deposits: Sequence[Deposit]) -> bytes:
    return seal(_MAGIC, _VERSION, 0, {"json": json.dumps([asdict(each) for each in deposits]).encode()})


def _unpack(data: bytes | None) -> list[Deposit]:
    if not data:
        return []
    return [Deposit(**each) for each in json.loads(unseal(data, _MAGIC, _VERSION).sections["json"])]
