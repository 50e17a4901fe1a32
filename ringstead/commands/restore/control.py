"""The first half of `ringstead finish-restore`: it makes the store, its records and a controller work again.

Each stage looks at the cluster before it acts, and keeps no notes. So the command can be repeated at any point.

Invariants:
- A loss is accepted only while every device answers, and only with the operator's consent.
- A controller that is active, or a whole copy of its database that has survived in the store, outranks the backup's records.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import click
import trio

from proxy.monitoring.health.asking import ask_statistics
from proxy.store.replicas import loss
from proxy.store.store import ObjectStore
from ringstead.commands.output import count_text
from ringstead.commands.restore.run import SEE_STATUS, Run
from ringstead.control_data.archive import SavedRecord
from ringstead.control_data.bucket_records import BUCKETS
from ringstead.control_data.replication import read_marker
from ringstead.control_data.restore import ADD, install_beside_standby, record_steps
from ringstead.control_data.saved_nodes import members_of
from ringstead.control_data.sqlite_file import sqlite_path
from ringstead.control_data.store_records import read_records, write_record
from ringstead.control_data.stored_database import Head, StoredDatabase
from ringstead.errors import UsageError
from ringstead.node.controllers.roles import ask_local, list_controllers, local_role
from ringstead.settings.cluster_key import cluster_keys
from ringstead.settings.config import ControllerConfig, ProxyConfig
from ringstead.settings.config_file import load
from ringstead.settings.master_keys import MasterKeyFile

PROMOTE_S_MAX: Final = 600.0
"""One attempt may fetch the whole database."""
CHOICE_S_MAX: Final = 30.0
"""How long this node may take to get a controller, once the list of nodes is back."""


async def await_devices(run: Run, store: ObjectStore) -> None:
    """Wait until every device answers. Raises ClusterDown."""
    names = {member.place.address: str(member) for member in members_of(run.backup)}

    async def silent() -> str:
        statistics = await ask_statistics(store.cluster)
        devices = (one.device for number, one in store.cluster.replicas.items() if not statistics.get(number))
        nodes = sorted({names.get(device.node, device.name) for device in devices})
        return f"no answer from {', '.join(nodes)}" if nodes else ""

    await run.wait(silent, "run `ringstead node restore` on each machine" if names else "start the cluster")


async def accept_loss(run: Run, store: ObjectStore) -> None:
    """Give up what only the lost disks held. Raises ClusterDown."""
    cluster = store.cluster
    fillings = loss.lost_fillings(cluster, await ask_statistics(cluster))
    if not fillings:
        return
    names = ", ".join(cluster.replicas[number].device.name for number in fillings)
    click.echo(f"These disks are blank: {names}. If the former ones still exist, mount those instead.")
    click.echo("Otherwise what only they held is gone for good, and its fragments on other disks are deleted.")
    run.require("Accept the loss?")

    async def accept() -> str:
        await loss.accept_loss(cluster, fillings)
        return ""

    await run.wait(accept, SEE_STATUS)  # connections may have ended during the question
    click.echo(f"The loss of {count_text(len(fillings), 'disk')} is accepted.")


async def present_records(run: Run, store: ObjectStore) -> list[SavedRecord]:
    """Read the store's records, once blank disks have been compared with the others. Raises ClusterDown."""
    found: list[SavedRecord] = []

    async def read() -> str:
        found[:] = await read_records(store)
        return ""

    await run.wait(read, SEE_STATUS)
    return found


async def missing_records(run: Run, store: ObjectStore, proxy: ProxyConfig) -> list[SavedRecord]:
    """Return the backup's records that the store lacks, if the operator wants them back. Raises RingsteadError."""
    present = await present_records(run, store)
    steps = record_steps(run.backup.records, present, MasterKeyFile(proxy).load, overwrite=False)
    records = [step.action for step in steps if step.verb == ADD and isinstance(step.action, SavedRecord)]
    if records:
        users = sum(one.kind == "users" for one in records)
        buckets = sum(one.kind == BUCKETS for one in records)
        others = count_text(len(records) - users - buckets, "other record")
        click.echo(f"The store lacks {count_text(users, 'user')}, {count_text(buckets, 'bucket')} and {others}.")
        run.require("Restore them?")
    return records


async def write_records(run: Run, store: ObjectStore, records: Sequence[SavedRecord]) -> None:
    """Write records to the store in their order, and retry while it does not answer. Raises ClusterDown."""
    left = list(reversed(records))

    async def write() -> str:
        while left:
            await write_record(store, left[-1])
            left.pop()
        return ""

    await run.wait(write, SEE_STATUS)


async def activate_controller(run: Run, store: ObjectStore, proxy: ProxyConfig) -> None:
    """See that a controller is active, with the best records that there are. Raises RingsteadError."""
    members = members_of(run.backup)
    key_file = proxy.cluster_key_file
    stored = StoredDatabase(store, cluster_keys(key_file))
    began_s = trio.current_time()
    has_asked = False
    has_copy = False
    judged: Head | None = None

    async def attempt() -> str:
        """Try once to make a controller active. Return what is in the way, or nothing once one is."""
        nonlocal has_asked, has_copy, judged
        role = await local_role(proxy.socket_dir)
        states = await list_controllers(store, members, key_file)
        if role.get("active") or any(one.state == "active" for one in states):
            return ""
        if not role:
            others = [one.node for one in states if one.state == "standby"]
            if others and trio.current_time() - began_s > CHOICE_S_MAX:
                raise UsageError(f"no controller runs on this node; run this command on {' or '.join(others)}")
            return "no controller answers"
        head = await stored.head()
        if not has_asked or (not has_copy and head != judged):
            has_copy = head is not None and await stored.is_whole(head)
            judged = head
        if not has_asked:
            has_asked = True
            if head and head.blocks and not has_copy:
                click.echo("Only a part of the scheduler's records has survived in the store.")
            source = "the copy that has survived in the store" if has_copy else "the backup"
            click.echo(f"No controller is active. This machine's can take over, with the records of {source}.")
            run.require("Make it active?")
            if not has_copy:
                await trio.to_thread.run_sync(_install, run, proxy)
        answer = await ask_local(
            proxy.socket_dir, "controller", "controller.promote", PROMOTE_S_MAX, keep_local=not has_copy
        )
        if answer.get("active"):
            return ""
        return str(answer.get("error") or "the former controller's lease has not ended")

    await run.wait(attempt, "see `ringstead controller status`")


def _install(run: Run, proxy: ProxyConfig) -> None:
    """Put the backup's database beside the standby, unless that has the one of the last active controller."""
    folder = (run.config or run.data / "config" / "proxy-1.toml").parent
    path = sqlite_path(load(ControllerConfig, folder / "controller.toml"))
    if path is not None and (read_marker(path).standby or not path.exists()):
        install_beside_standby(run.backup, path, proxy.cluster_key_file)
