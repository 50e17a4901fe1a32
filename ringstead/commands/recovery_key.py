"""`ringstead key recovery`: the printed key that opens what the cluster encrypts for the day of its loss."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ringstead.commands.backup_source import key_file_option, read_recovery_key
from ringstead.commands.groups import Group
from ringstead.commands.options import config_option, data_option
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.store.encryption.recovery_key import SiteKey
    from proxy.store.store import ObjectStore


@click.group(cls=Group)
def recovery() -> None:
    """The recovery key, which opens the backups of a lost cluster."""


@recovery.command()
@click.option("--replace", is_flag=True, help="Replace the present key. Earlier backups of control data still need it.")
@data_option
@config_option
def create(replace: bool, data: Path, config: Path | None) -> None:
    """Make a recovery key, and print it once."""
    from proxy.store.encryption.backup_keys import current_backup_secret
    from ringstead.commands.access import Target, with_store

    key_file = Target(data, config).settings().cluster_key_file

    async def work(store: ObjectStore) -> None:
        present = await store.keys.site_key()
        if present and not replace:
            raise UsageError(f"the cluster has the recovery key {present.recovery_id}; if it is lost, add --replace")
        await make_recovery_key(store, present, key_file)
        if present:
            click.echo(
                f"Earlier backups of control data need the key {present.recovery_id}. Next: ringstead backup control run"
            )
        if present and current_backup_secret((await store.keys.stored()).keyring):
            click.echo("It also still opens servers' backups. If others know it: ringstead backup encrypt --new-key")

    with_store(data, config, work)


@recovery.command()
@key_file_option
@data_option
@config_option
def check(recovery_key_file: str | None, data: Path, config: Path | None) -> None:
    """Check that your copy of the recovery key is the one in force."""
    from ringstead.commands.access import with_store

    present = with_store(data, config, lambda store: store.keys.site_key())
    if present is None:
        raise UsageError("the cluster has no recovery key; run `ringstead key recovery create`")
    key = read_recovery_key(recovery_key_file, present.recovery_id)
    if key.site_key(present.salt) != present:
        raise RingsteadError(f"this is the recovery key {key.id}, but new backups need {present.recovery_id}")
    click.echo(f"This is the recovery key in force, {key.id}.")


async def make_recovery_key(store: ObjectStore, present: SiteKey | None, key_file: Path) -> None:
    """Print a new recovery key, put it in force, and seal the cluster keys and the backup keys for it.

    It is printed first. Otherwise a crash could leave a key in force that nobody has seen. Raises RingsteadError.
    """
    from proxy.store.backup_encryption import BackupEncryption
    from proxy.store.encryption.recovery_key import KEY_BYTES, SALT_BYTES, RecoveryKey
    from proxy.store.model import StoreError
    from ringstead.control_data.key_deposits import deposit_keys
    from ringstead.settings.cluster_key import load_key_generations

    key = RecoveryKey(os.urandom(KEY_BYTES))
    click.echo(f"Recovery key {key.id}:\n\n    {key.text}\n")
    try:
        await store.keys.set_site_key(key.site_key(os.urandom(SALT_BYTES)), replaces=present)
    except StoreError as error:
        raise RingsteadError(f"this key may not be in force ({error}); see `ringstead key recovery check`") from error
    click.echo("Write it down, and keep it away from the cluster. It is not stored, and no backup opens without it.")
    try:
        await deposit_keys(store, load_key_generations(key_file))
    except StoreError as error:
        raise RingsteadError(
            f"the key is in force, but no copy of the cluster keys is sealed for it ({error}); make a backup now"
        ) from error
    try:
        await BackupEncryption(store).store_copies()
    except StoreError as error:
        raise RingsteadError(
            f"the key is in force, but does not open servers' backups yet ({error}); see `ringstead status`"
        ) from error
