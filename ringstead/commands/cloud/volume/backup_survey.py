"""What `backup recover` and `finish-restore` share: a replica bucket's keys, and the consent to unsigned backups.

Problem: whoever can write to the bucket can remove the encrypted backups, and put plain ones in their place.

Idea: unsigned backups need `--allow-unsigned` as soon as anything says that the bucket should have signed ones: a recovery
key that the operator gives, a sealed key there, or this cluster's memory of what it has sent.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.backup_source import prompt_for_recovery_key
from ringstead.commands.cloud.volume.backup_replicate import surveyed

if TYPE_CHECKING:
    from proxy.store.encryption.recovery_key import RecoveryKey
    from proxy.store.store import ObjectStore
    from ringstead.services.controller.replica_keys import BucketKeys
    from scheduler.backups.replica import Found, ReplicaBucket

UNSIGNED_ADVICE: Final = "add --allow-unsigned if you trust everybody who could write to that bucket"

allow_unsigned_option = click.option(
    "--allow-unsigned",
    is_flag=True,
    help="Also take replicated backups that are not signed, and so could be forged.",
)


@dataclass(frozen=True)
class RecoverySurvey:
    """The backups of a bucket, the oldest first.

    `allow_unsigned` is True if the operator has consented, False if that was needed, and otherwise None.
    """

    found: list[Found]
    allow_unsigned: bool | None
    keys: BucketKeys
    place: str

    async def keep_keys(self, backups: Iterable[Found], *, is_own_bucket: bool = False) -> None:
        """Add the keys of these backups to the keyring. Raises StoreError."""
        key_ids = {each.key_id for each in backups if each.key_id}
        if await self.keys.keep(key_ids, self.place, is_own_bucket=is_own_bucket):
            click.echo("note: this cluster had lost a backup key; later backups are encrypted with a new one", err=True)


async def survey_for_recovery(
    store: ObjectStore, bucket: ReplicaBucket, place: str, recovery_keys: Sequence[RecoveryKey], *, allow_unsigned: bool
) -> RecoverySurvey:
    """Open a bucket's keys and read its backups. On a terminal it asks for a recovery key if none of them opens."""
    from ringstead.services.controller.replica_keys import BucketKeys
    from scheduler.backups.replica import Trust

    keys = BucketKeys(store, bucket)
    await keys.open(recovery_keys)
    if keys.wanted_ids and not recovery_keys and sys.stdin.isatty():
        await keys.open([prompt_for_recovery_key(" or ".join(keys.wanted_ids[:3]))])
    consent = None
    if allow_unsigned or recovery_keys or await bucket.expects_signed():
        consent = allow_unsigned
    trust = Trust(keys.find, lambda backup_id: consent is not False, keys.signs)
    return RecoverySurvey(await surveyed(bucket, place, trust=trust), consent, keys, place)


def consent_for(found: Found, consent: bool | None) -> bool | None:
    """Return `RecoverBackup.allow_unsigned` for a backup. One that was signed must still be so when it is copied."""
    return False if found.is_signed else consent
