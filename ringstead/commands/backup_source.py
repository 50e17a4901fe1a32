"""Opens the backup that an operator names: a file, a pipe, a folder, or a bucket. It needs no cluster.

Invariants:
- An encrypted backup is authenticated to its end before any of it is expanded or parsed.
- Where an encrypted backup is expected, a plain one is refused: anybody who can write to the place could have made it.
- The recovery key is never taken from the command line, and no message repeats it.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import wraps
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, BinaryIO, Final

import click

from ringstead.commands.remote_server import remote_server
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.store.encryption.recovery_key import RecoveryKey
    from ringstead.control_data.archive import Backup
    from ringstead.control_data.destinations import Destination

KEY_VARIABLE: Final = "RINGSTEAD_RECOVERY_KEY"
_KEY_FILE_BYTES_MAX: Final = 4096

key_file_option = click.option(
    "--recovery-key-file",
    metavar="FILE",
    help=f"Read the recovery key from this file.  [${KEY_VARIABLE}, or a prompt]",
)


@dataclass(frozen=True, slots=True)
class BackupSource:
    """Where a backup is, and what opens it."""

    place: str
    recovery_key_file: str | None = None
    region: str | None = None
    host_style: bool = False
    ca_file: BinaryIO | None = None


def source_options(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command the argument SOURCE and its options, as one parameter `source` of the type BackupSource."""

    @click.argument("file", metavar="SOURCE")  # the name that releases have given it
    @key_file_option
    @click.option("--region", help="For a URL: the region that requests are signed for.  [as for `remote add`]")
    @click.option("--host-style", is_flag=True, help="For a URL: put the bucket's name into the host name.")
    @click.option("--ca-file", type=click.File("rb"), help="For a URL: trust these certificates (PEM).")
    @wraps(command)
    def with_source(file: str, **given: Any) -> None:
        options = {name: given.pop(name) for name in ("recovery_key_file", "region", "host_style", "ca_file")}
        command(source=BackupSource(file, **options), **given)

    return with_source


@contextmanager
def open_backup(source: BackupSource) -> Iterator[Backup]:
    """Fetch, authenticate and read a backup. Its database is a temporary file. Raises RingsteadError."""
    with open_backup_with_key(source) as (backup, _):
        yield backup


@contextmanager
def open_backup_with_key(source: BackupSource) -> Iterator[tuple[Backup, RecoveryKey | None]]:
    """Do as `open_backup`, and also yield the recovery key that has opened it; None for a plain backup."""
    with tempfile.TemporaryDirectory(prefix="ringstead-restore-") as name:
        try:
            opened = _read(source, Path(name))
        except OSError as error:
            reason = error.strerror or error
            raise RingsteadError(
                f"the backup can't be unpacked in {name}: {reason}; TMPDIR names another folder"
            ) from error
        yield opened


def read_recovery_key(file: str | None, wanted_id: str = "") -> RecoveryKey:
    """Read the recovery key from this file, the environment or a prompt. Raises UsageError."""
    if (key := given_recovery_key(file)) is not None:
        return key
    if not sys.stdin.isatty():
        raise UsageError(f"this needs the recovery key: give --recovery-key-file, or set {KEY_VARIABLE}")
    return prompt_for_recovery_key(wanted_id)


def given_recovery_key(file: str | None) -> RecoveryKey | None:
    """Read the recovery key from this file or the environment; None if neither is given. Raises UsageError."""
    if file is not None:
        return recovery_key_in(file, "--recovery-key-file")
    text = os.environ.get(KEY_VARIABLE, "").strip()
    return _parsed_key(text) if text else None


def prompt_for_recovery_key(wanted_id: str) -> RecoveryKey:
    """Ask for a recovery key at the terminal. Raises UsageError."""
    return _parsed_key(click.prompt(f"Recovery key {wanted_id}".strip(), hide_input=True, err=True))


def _parsed_key(text: str) -> RecoveryKey:
    from proxy.store.encryption.recovery_key import BadRecoveryKey, RecoveryKey

    try:
        return RecoveryKey.parse(text)
    except BadRecoveryKey as error:
        raise UsageError(str(error)) from None


def recovery_key_in(file: str, option: str) -> RecoveryKey:
    """Read the recovery key in the file that this option names. Raises UsageError, which does not repeat the name."""
    from ringstead_common.text import plain_utf8

    try:
        with click.open_file(file, "rb") as opened:
            text = plain_utf8(opened.read(_KEY_FILE_BYTES_MAX)).decode(errors="replace")
    except OSError as error:  # the name may be the key itself
        raise UsageError(f"{option}: {error.strerror}; it takes a file that holds the key") from None
    return _parsed_key(text)


def _read(source: BackupSource, scratch: Path) -> tuple[Backup, RecoveryKey | None]:
    """Fetch and read a backup, decrypting it if it is encrypted. Its files go into `scratch`."""
    from ringstead.control_data import archive, sealed_archive
    from ringstead.control_data.destinations import StoredBackup

    path = _fetch(source, scratch)
    with _opened(path) as file:
        if (header := sealed_archive.read_header(file)) is None:
            if StoredBackup.parse(path.name):
                raise UsageError(
                    f"{path.name} is not an encrypted backup: it is damaged or replaced; use an earlier one"
                )
            if source.recovery_key_file is not None or os.environ.get(KEY_VARIABLE, "").strip():
                raise UsageError(
                    "a recovery key was given, but this is no encrypted backup; if you trust the file, "
                    f"leave out --recovery-key-file and unset {KEY_VARIABLE}"
                )
            file.seek(0)
            return archive.read(file, scratch), None
        key = read_recovery_key(source.recovery_key_file, header.recovery_id)
        if key.id != header.recovery_id:
            raise UsageError(f"this backup needs the recovery key with the id {header.recovery_id}, not {key.id}")
        with tempfile.TemporaryFile(dir=scratch) as plain:
            plain.writelines(sealed_archive.unseal(file, header.file_key(key)))
            plain.seek(0)
            return archive.read(plain, scratch), key


def _fetch(source: BackupSource, scratch: Path) -> Path:
    """Return the backup as a regular file, fetched into `scratch` if need be. One from a folder or bucket keeps its name."""
    from proxy.store.encryption.recovery_key import BadRecoveryKey, RecoveryKey
    from ringstead.commands.access import run_command
    from ringstead.control_data.destinations import Folder

    place = source.place
    path = Path(place)
    with suppress(BadRecoveryKey):
        RecoveryKey.parse(place)
        raise UsageError("that is a recovery key; name the backup here, and the command asks for the key")
    if "://" in place:
        return _fetch_from_bucket(source, scratch)
    if place != "-" and os.path.isdir(place):
        return path / run_command(lambda: _newest_name(Folder(path), place))
    if place != "-" and os.path.isfile(place):
        return path
    with _opened(path) as pipe, (scratch / "piped").open("wb") as file:
        shutil.copyfileobj(pipe, file)
    return scratch / "piped"


def _fetch_from_bucket(source: BackupSource, scratch: Path) -> Path:
    """Download the backup that a URL names, or the newest one there, into `scratch`. Return its path."""
    from urllib.parse import unquote

    from proxy.sites.client import RemoteClient
    from proxy.sites.transport import HttpTransport
    from ringstead.commands.access import run_command
    from ringstead.control_data.destinations import Bucket, StoredBackup
    from storage_node.timestamp import wall_clock_us

    scheme, _, rest = source.place.strip().partition("://")
    host, *steps = (unquote(step) for step in rest.rstrip("/").split("/"))
    named = steps.pop() if steps and StoredBackup.parse(steps[-1]) else ""
    if not steps or scheme.lower() not in ("http", "https"):
        raise UsageError("write the bucket as https://HOST/BUCKET, or https://HOST/BUCKET/FOLDER")
    server = remote_server(f"{scheme}://{host}", source.region, source.ca_file, host_style=source.host_style)
    server = replace(server, bucket=steps[0])
    title = "/".join((server.url, *steps))

    async def download() -> Path:
        async with aclosing(RemoteClient(server, HttpTransport(server), wall_clock_us)) as client:
            bucket = Bucket(client, "".join(f"{step}/" for step in steps[1:]), title)
            name = named or await _newest_name(bucket, title)
            await bucket.get(name, scratch / name)
            return scratch / name

    return run_command(download)


async def _newest_name(destination: Destination, title: str) -> str:
    """Find the newest backup in a folder or bucket, print its name, and return that."""
    from ringstead.control_data.destinations import newest

    name = newest(await destination.backups(), title).name
    click.echo(f"The newest backup is {name}", err=True)
    return name


def _opened(path: Path) -> IO[bytes]:
    try:
        return click.open_file(str(path), "rb")
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}; name a file, a folder, or https://HOST/BUCKET") from None
