"""`ringstead volume ring encrypt`: encrypts existing disks while they run."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.waiting import polls
from scheduler.pools.safety.words import counted
from scheduler.requests.ring_upkeep import EncryptAllDisks, EncryptServer, EncryptVolume, ShowConversions

if TYPE_CHECKING:
    from scheduler.lifecycle.ring_upkeep.conversions import Conversions

POLL_S: Final = 1.0


@click.command()
@click.argument("name", required=False)
@click.option("--server", "is_server", is_flag=True, help="NAME is a server: take all its disks.")
@click.option("--all", "is_all", is_flag=True, help="Take all disks on the ring, of all projects.")
@click.option("--new-key", is_flag=True, help="Also give disks that are encrypted a new key, and rewrite their data.")
@click.option("--wait", is_flag=True, help="Show the progress until all data is converted.")
@owner_command
def encrypt(session: Session, name: str | None, is_server: bool, is_all: bool, new_key: bool, project: str) -> None:
    """Encrypt a volume, a server or all disks while they run.

    Their snapshots are encrypted too. New writes are encrypted at once, and the hosts convert the rest in the background.
    """
    if is_all == bool(name) or (is_all and is_server):
        raise UsageError("give either a NAME or --all")
    if name:
        kind = EncryptServer if is_server else EncryptVolume
        done = session.send(kind(name, project, new_key), typed=True)
    else:
        done = _encrypt_all(session, EncryptAllDisks(new_key))
    if done.off_ring:
        click.echo(f"note: {done.off_ring_text}", err=True)
    for refusal in done.refusals[1:]:
        click.echo(refusal, err=True)
    text = done.text
    if session.wait and done.set_ids:
        _wait(session, done.set_ids)
        text = f"{counted(len(done.set_ids) + done.unchanged_count, 'disk is', 'disks are')} encrypted"
    answer = {
        "converting_count": 0 if session.wait else len(done.set_ids),
        "encrypted_count": done.unchanged_count + (len(done.set_ids) if session.wait else 0),
        "refusals": done.refusals,
        "off_ring": done.off_ring,
    }
    if done.set_ids or not done.refusals or session.as_json:
        session.say(answer, text)
    if done.refusals:
        raise RingsteadError(done.refusals[0])


def _encrypt_all(session: Session, request: EncryptAllDisks) -> Conversions:
    """Send the request until it has seen all disks, and add up its answers."""
    done = session.send(request, typed=True)
    while done.resume_after:
        done = done.plus(session.send(replace(request, after=done.resume_after), typed=True))
    return done


def _wait(session: Session, set_ids: tuple[str, ...]) -> None:
    """Show the progress until these replica sets are converted."""
    with Progress(quiet=session.as_json) as progress:
        for _ in polls(math.inf, POLL_S):
            found = session.send(ShowConversions(set_ids), typed=True)
            if not found.left_count:
                return
            progress.show(f"encrypting, {counted(found.left_count, 'disk', 'disks')} left; {found.text}")
