"""`ringstead key`: the keys that encrypt objects, and the master key that encrypts those. None of these is ever printed."""

from __future__ import annotations

import base64
import json
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import click

from ringstead.commands.groups import Group
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import count_text, print_table
from ringstead.commands.recovery_key import recovery
from ringstead.errors import ClusterDown, RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore
    from ringstead.settings.master_keys import MasterKeyFile

T = TypeVar("T")
_BACK_UP = "Back up the keyring: ringstead key backup FILE"


@click.group(cls=Group, commands=[recovery])
def key() -> None:
    """Keys that encrypt objects."""


@key.command()
@click.argument("name")
@click.option("--project", help="Only this project's buckets may use it; all may unless given.")
@data_option
@config_option
def create(name: str, project: str | None, data: Path, config: Path | None) -> None:
    """Create a key for SSE-KMS. Clients give NAME as the key id."""
    from proxy.identity.user_store import UserStore
    from proxy.identity.users import User

    async def work(store: ObjectStore) -> None:
        if project is not None and not await UserStore(store).has_project(project):
            raise UsageError(f"there is no project {project!r}; `ringstead user list` shows them")
        await store.keys.create(name, User(project, "").account if project else "")

    _run(data, config, work)
    click.echo(f"Created {name}. {_BACK_UP}")


@key.command(name="list")
@data_option
@config_option
@json_option
def list_(data: Path, config: Path | None, as_json: bool) -> None:
    """List the keys."""
    keyring = _run(data, config, lambda store: store.keys.stored()).keyring
    versions = Counter(secret.key_name for secret in keyring.secrets.values())
    rows = [
        {
            "name": name,
            "state": "enabled" if found.enabled else "disabled",
            "project": found.account.removeprefix("AUTH_") or None,
            "versions": versions[name],
            "rotated": datetime.fromtimestamp(keyring.secrets[found.secret_id].created_us // 10**6, UTC).isoformat(),
        }
        for name, found in sorted(keyring.keys.items())
    ]
    if as_json:
        click.echo(json.dumps(rows))
    elif rows:
        print_table(list(rows[0]), [[cell or "(all)" for cell in row.values()] for row in rows], left=list(rows[0]))
    else:
        click.echo("No keys yet. `ringstead key create NAME` creates one.")


@key.command()
@click.argument("name")
@data_option
@config_option
def disable(name: str, data: Path, config: Path | None) -> None:
    """Stop reads and writes of the objects that use a key."""
    _run(data, config, lambda store: store.keys.set_enabled(name, False))
    click.echo(f"Disabled {name}. Proxies notice within seconds.")


@key.command()
@click.argument("name")
@data_option
@config_option
def enable(name: str, data: Path, config: Path | None) -> None:
    """Allow a disabled key again."""
    _run(data, config, lambda store: store.keys.set_enabled(name, True))
    click.echo(f"Enabled {name}.")


@key.command()
@click.argument("name")
@data_option
@config_option
def rotate(name: str, data: Path, config: Path | None) -> None:
    """Give a key a new version for new objects. Old objects stay readable."""
    _run(data, config, lambda store: store.keys.rotate(name))
    click.echo(f"Rotated {name}. {_BACK_UP}")


@key.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@data_option
@config_option
def backup(file: Path, data: Path, config: Path | None) -> None:
    """Write all keys to a new FILE, encrypted with the master key."""
    from ringstead.settings.cluster_key import write_private

    if file.exists():
        raise UsageError(f"{file} exists; give each backup a new name")
    sealed, master_id = _run(data, config, lambda store: store.keys.backup())
    try:
        write_private(file, base64.encodebytes(sealed).decode())
    except OSError as error:
        raise RingsteadError(f"{file}: {error.strerror}") from error
    click.echo(
        f"Wrote {file}. It opens only with master key {master_id}: `ringstead key master list` says where that is."
    )


@key.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, exists=True))
@data_option
@config_option
def restore(file: Path, data: Path, config: Path | None) -> None:
    """Add the keys of a backup that the cluster lacks. Others stay as they are."""
    from proxy.store.encryption.keyring import SEALED_BYTES_MAX
    from ringstead_common.text import plain_utf8

    try:
        with file.open("rb") as opened:
            sealed = base64.b64decode(plain_utf8(opened.read(2 * SEALED_BYTES_MAX)))
    except OSError as error:
        raise RingsteadError(f"{file}: {error.strerror}") from error
    except ValueError:
        raise RingsteadError(f"{file} is damaged, or was not written by `ringstead key backup`") from None
    added = _run(data, config, lambda store: store.keys.restore(sealed))
    click.echo(f"Restored {count_text(added, 'key version')}.")


@key.command(name="encrypt-all")
@click.argument("state", type=click.Choice(("on", "off")), required=False)
@data_option
@config_option
@json_option
def encrypt_all(state: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Show or set whether all new objects are encrypted. That includes images and backups.

    They get SSE-S3, unless their request or bucket chooses a key. Existing objects stay as they are.
    """
    is_on = _run(data, config, lambda store: _set_default(store, state))
    if as_json:
        click.echo(json.dumps({"encrypt_all": is_on}))
    elif not is_on:
        click.echo("New objects are encrypted only if their request or bucket asks for it.")
    elif state:
        click.echo("All new objects are encrypted. Back up the keys: ringstead backup cluster FILE")
    else:
        click.echo("All new objects are encrypted.")


async def _set_default(store: ObjectStore, state: str | None) -> bool:
    """Change the cluster's default encryption, wait until all processes obey, and return it. Raises RingsteadError."""
    import trio

    from proxy.store.encryption.cluster_default import KNOWN_S

    default = store.keys.cluster_default
    if state is None:
        return await default.stored()
    if state == "on":
        await store.keys.encrypt_all()
    else:
        await default.change(False)
    await trio.sleep(KNOWN_S)
    if state == "on" and (lacking := await default.lacking()):
        device = lacking[0].device
        raise ClusterDown(
            f"encryption is on, but a further outage could hide that: the device {device.node}/{device.name} lacks "
            "the setting; repeat this command when it is up"
        )
    return state == "on"


@key.group()
def master() -> None:
    """The master key, which encrypts the keys of objects and disks."""


@master.command(name="add")
@data_option
@config_option
def add_master(data: Path, config: Path | None) -> None:
    """Add a new key to this machine's master key file."""
    from proxy.store.model import KeysUnavailable

    file = _master_key_file(data, config)
    try:
        master_id = file.add(datetime.now(UTC).date())
    except OSError as error:
        raise RingsteadError(f"{file.path}: {error.strerror}") from error
    except KeysUnavailable as error:
        raise RingsteadError(str(error)) from error
    click.echo(f"Added master key {master_id} to {file.path}.")
    click.echo("Back up that file and copy it to all other nodes and hosts. Then: ringstead key master rotate")


@master.command(name="rotate")
@click.option("--again", is_flag=True, help="Also if that key is in use already: finishes an interrupted rotation.")
@data_option
@config_option
def rotate_master(again: bool, data: Path, config: Path | None) -> None:
    """Switch to the newest master key, and rotate the objects' keys. Every node and host needs the master key file first."""
    file = _master_key_file(data, config)

    async def work(store: ObjectStore) -> str:
        known = file.load()
        if not again and known[-1] == ((await store.keys.stored()).master_key or known[0]):
            raise UsageError(
                "the newest master key is in use already; run `ringstead key master add` first, or use --again if the "
                "last rotation was interrupted"
            )
        return await store.keys.rotate_master()

    click.echo(f"Master key {_run(data, config, work)} is in use. {_BACK_UP}")


@master.command(name="list")
@data_option
@config_option
@json_option
def list_masters(data: Path, config: Path | None, as_json: bool) -> None:
    """List this machine's master keys. Fails if the one in use is missing."""
    from proxy.store.encryption.keyring import master_id

    file = _master_key_file(data, config)

    async def work(store: ObjectStore) -> list[dict[str, object]]:
        in_use = (await store.keys.stored()).master_key
        return [
            {"id": master_id(known), "source": file.source_of(known), "in_use": known == in_use}
            for known in file.load()
        ]

    rows = _run(data, config, work)
    if as_json:
        click.echo(json.dumps(rows))
        return
    for row in rows:
        click.echo(f"{row['id']}  {row['source']}{'  (in use)' if row['in_use'] else ''}")


def _master_key_file(data: Path, config: Path | None) -> MasterKeyFile:
    from ringstead.commands.access import Target
    from ringstead.settings.master_keys import MasterKeyFile

    return MasterKeyFile(Target(data, config).settings())


def _run(data: Path, config: Path | None, work: Callable[[ObjectStore], Awaitable[T]]) -> T:
    """Do something with the store of a running cluster. Raises RingsteadError."""
    from proxy.store.store import ObjectStore
    from ringstead.commands.access import Target, open_cluster, run_command

    settings = Target(data, config).settings()
    file = _master_key_file(data, config)

    async def run() -> T:
        async with open_cluster(settings) as cluster:
            if not any(replica.reachable for replica in cluster.replicas.values()):
                raise ClusterDown("no device answers; is the cluster running? (`ringstead up`)")
            return await work(ObjectStore(cluster, master_keys=file.load))

    return run_command(run)
