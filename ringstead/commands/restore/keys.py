"""The stage of `ringstead finish-restore` that brings back the cluster keys which were made after the backup.

Invariant: it ends well only if this machine has every key that the store names. Without one, the surviving copy of the
scheduler's records would look damaged, and be replaced.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from proxy.store.encryption.recovery_key import RecoveryKey
from proxy.store.model import KeysUnavailable, Unavailable
from proxy.store.store import ObjectStore
from ringstead.commands.backup_source import prompt_for_recovery_key
from ringstead.commands.output import count_text
from ringstead.commands.restore.run import SEE_STATUS, Run
from ringstead.control_data.backup import normal, saved_generations
from ringstead.control_data.key_deposits import Deposit, missing_ids, read_deposits
from ringstead.control_data.restore import add_generations, as_key_owner
from ringstead.control_data.saved_nodes import members_of
from ringstead.errors import UsageError
from ringstead.node.keys.calls import exchange_of
from ringstead.node.keys.exchange import Exchange
from ringstead.node.keys.removal import only_met
from ringstead.settings.cluster_key import load_key_generations
from ringstead.settings.key_generations import Generations
from ringstead.settings.node_list import load_node_list


async def check_keys(run: Run, store: ObjectStore, key_file: Path) -> None:
    """Fail early for keys that can't be restored, if the store tells that before a loss is accepted. Raises UsageError."""
    with suppress(Unavailable):
        _all_generations(run, await read_deposits(store), load_key_generations(key_file))


async def restore_keys(run: Run, store: ObjectStore, key_file: Path) -> None:
    """Add the keys of the backup and of the store's deposits to the key file. Raises RingsteadError."""
    deposits: list[Deposit] = []

    async def read() -> str:
        deposits[:] = await read_deposits(store)
        return ""

    async def open_keyring() -> str:
        try:
            await store.keys.stored(certain=True)
        except KeysUnavailable as error:
            raise UsageError(f"{error}, or use a later backup") from error
        return ""

    await run.wait(read, SEE_STATUS)
    present = load_key_generations(key_file)
    restored = _all_generations(run, deposits, present)
    if added_count := len(restored.all) - len(present.all):
        click.echo(f"This machine lacks {count_text(added_count, 'later cluster key')}, which can be restored.")
        run.require("Restore the keys?")
    key_file = normal(key_file)
    is_spread = restored.is_rotated and not run.dry_run and load_node_list(key_file) is not None
    if is_spread:
        with as_key_owner(key_file):
            await _close_list(run, exchange_of(key_file), has_later_keys=bool(added_count))
    if restored != present and not run.dry_run:
        add_generations(key_file, restored)
    await run.wait(open_keyring, SEE_STATUS)
    if is_spread:
        with as_key_owner(key_file):
            await _spread(run, exchange_of(key_file), restored)


async def _close_list(run: Run, exchange: Exchange, *, has_later_keys: bool) -> None:
    """Accept only the nodes that answer at their addresses, because keys are about to be sent. Raises RingsteadError."""
    if exchange.files.read().nodes.is_closed and not has_later_keys:
        return

    async def close() -> str:
        met = await exchange.until_level()
        if names := _with_disks(run, set(exchange.files.read().others) - met.keys()):
            return f"the agent of {names} does not answer"
        exchange.files.change(lambda known: only_met(known, met))
        return ""

    await run.wait(close, SEE_STATUS)


async def _spread(run: Run, exchange: Exchange, generations: Generations) -> None:
    """Wait until the nodes with disks have these generations. Their agents pass them on. Raises RingsteadError."""

    async def lacking() -> str:
        met = await exchange.until_level()
        holders = {number for number, offer in met.items() if _has_all(offer.generations, generations)}
        names = _with_disks(run, set(exchange.files.read().others) - holders)
        return names and f"the cluster keys have not reached {names}"

    await run.wait(lacking, SEE_STATUS)


def _with_disks(run: Run, numbers: set[int]) -> str:
    """Return the names of those of these nodes that have disks."""
    return ", ".join(member.name for member in members_of(run.backup) if member.disks and member.number in numbers)


def _has_all(theirs: Generations | None, generations: Generations) -> bool:
    return theirs is not None and theirs.merged(generations) == theirs


def _all_generations(run: Run, deposits: Sequence[Deposit], present: Generations) -> Generations:
    """Return the generations with those of the backup and the deposits. Raises RingsteadError if one stays missing."""
    generations = present.merged(saved_generations(run.backup))
    for key in run.recovery_keys:
        generations = _with_deposits(generations, deposits, key)
    while lacking := [each for each in reversed(deposits) if missing_ids([each], generations)]:
        key = _ask_for_key(lacking, generations)
        run.recovery_keys.append(key)
        generations = _with_deposits(generations, deposits, key)
    return generations


def _with_deposits(generations: Generations, deposits: Sequence[Deposit], key: RecoveryKey) -> Generations:
    for deposit in deposits:
        if deposit.recovery_id == key.id:
            generations = deposit.added_to(generations, key)
    return generations


def _ask_for_key(lacking: Sequence[Deposit], generations: Generations) -> RecoveryKey:
    """Ask for the recovery key of the first of these deposits that has one. Raises RingsteadError."""
    need = f"the disks need the cluster key {', '.join(missing_ids(lacking, generations))}, which this backup lacks"
    wanted_id = next((each.recovery_id for each in lacking if each.recovery_id), None)
    if wanted_id is None:
        raise UsageError(f"{need}, and the cluster had no recovery key; use a backup from after the last rotation")
    if not sys.stdin.isatty():
        raise UsageError(f"{need}; give the recovery key {wanted_id} with --later-recovery-key-file")
    key = prompt_for_recovery_key(wanted_id)
    if key.id != wanted_id:
        raise UsageError(f"{need}; it needs the recovery key {wanted_id}, not {key.id}")
    return key
