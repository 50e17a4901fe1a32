"""`ringstead backup encrypt`: turns the encryption of servers' backups on, or takes a new key. It needs no controller."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict

import click

from ringstead.commands.cloud.options import cloud_command
from ringstead.commands.recovery_key import make_recovery_key
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore


class _State(TypedDict):
    encrypted: bool
    key_id: str | None
    recovery_key_id: str | None


@click.command()
@click.option("--new-key", is_flag=True, help="Use a new key from now on. Each next backup then stores all its data.")
@click.option("--dry-run", is_flag=True, help="Only show whether new backups are encrypted.")
@cloud_command
def encrypt(new_key: bool, dry_run: bool, data: Path, config: Path | None, as_json: bool) -> None:
    """Encrypt all later backups of servers and volumes.

    New clusters do so already. Earlier backups stay as they are. It cannot be turned off.
    """
    from ringstead.commands.access import Target, with_store

    if new_key and dry_run:
        raise UsageError("--dry-run changes nothing; leave out --new-key")
    key_file = Target(data, config).settings().cluster_key_file

    async def work(store: ObjectStore) -> _State:
        if not dry_run:
            await _turn_on(store, key_file, new_key=new_key, as_json=as_json)
        return await _state(store)

    state = with_store(data, config, work)
    if as_json:
        click.echo(json.dumps(state))
    elif not state["encrypted"]:
        click.echo("Backups are not encrypted. `ringstead backup encrypt` changes that.")
    else:
        click.echo(_description(state))
        if not dry_run:
            click.echo("Back up the keys: ringstead backup cluster FILE")


async def ensure_recovery_key(store: ObjectStore, key_file: Path, *, as_json: bool) -> None:
    """Make and print a recovery key unless the cluster has one. Raises RingsteadError, also if the output is JSON."""
    if await store.keys.site_key() is not None:
        return
    if as_json:
        raise UsageError("replicas of encrypted backups need a recovery key; run `ringstead key recovery create` first")
    await make_recovery_key(store, None, key_file)


async def _turn_on(store: ObjectStore, key_file: Path, *, new_key: bool, as_json: bool) -> None:
    from proxy.store.backup_container import backup_links
    from proxy.store.backup_encryption import BackupEncryption
    from proxy.store.data_format import has_format_5

    if not has_format_5(store.cluster):
        raise UsageError("backups can be encrypted once all nodes are upgraded; run `ringstead upgrade finish`")
    if await backup_links(store):
        await ensure_recovery_key(store, key_file, as_json=as_json)
    encryption = BackupEncryption(store)
    await encryption.turn_on()
    if new_key:
        await encryption.add_key()
    else:
        await encryption.current()
        await encryption.store_copies()


async def _state(store: ObjectStore) -> _State:
    from proxy.store.backup_encryption import BackupEncryption
    from proxy.store.encryption.backup_keys import current_backup_secret
    from proxy.store.encryption.recovery_key import current_site_key

    keyring = (await store.keys.stored(certain=True)).keyring
    secret = current_backup_secret(keyring)
    site_key = current_site_key(keyring)
    return {
        "encrypted": await BackupEncryption(store).is_on(),
        "key_id": secret.id.hex() if secret else None,
        "recovery_key_id": site_key.recovery_id if site_key else None,
    }


def _description(state: _State) -> str:
    key = f"the key {state['key_id']}" if state["key_id"] else "a key that the first one makes"
    text = f"New backups are encrypted with {key}."
    if state["recovery_key_id"]:
        return f"{text} The recovery key {state['recovery_key_id']} opens them on another cluster."
    return f"{text} The cluster has no recovery key yet."
