"""`ringstead volume ring`: the upkeep of disks on the ring."""

from __future__ import annotations

import json
import sys
from dataclasses import asdict, replace
from typing import TYPE_CHECKING

import click

from ringstead.commands.cloud.printing import show_pairs
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.cloud.volume.ring_encrypt import encrypt
from ringstead.commands.cloud.when import Duration
from ringstead.commands.figures import parse_rate
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.sizes import size_text
from ringstead_common.duration_text import compact_duration
from scheduler.pools.safety.words import amount, counted, named, utc_minute
from scheduler.requests.ring_upkeep import (
    GiveUpFetches,
    RecoverRingDisks,
    RepairRingDisks,
    ScrubRingDisks,
    SetRingUpkeep,
    ShowRingUpkeep,
)

if TYPE_CHECKING:
    from scheduler.answers.storage import Replacement, RingUpkeep
    from scheduler.lifecycle.ring_upkeep.lost_sectors import Rewritten, SectorRepair

_NEWEST = "(newest)"
"""The value of --from-backup without a name. An empty name is more likely a mistake in a script."""
_server_option = click.option("--server", "is_server", is_flag=True, help="NAME is a server: take all its disks.")


@click.group(cls=Group, commands=[encrypt])
def ring() -> None:
    """Repair, scrub, encrypt and recover disks on the ring."""


@ring.command()
@pass_session
def show(session: Session) -> None:
    """Show the ring's settings, and the copies that are moving."""
    _show(session.send(ShowRingUpkeep(), typed=True), session.as_json)


@ring.command(name="set")
@click.option(
    "--repair-rate", metavar="RATE", help="What each host may copy or scrub a second, or unlimited.  [100MiB]"
)
@click.option("--scrub-every", type=Duration(), help="How often each disk's copies are compared, or never.  [30d]")
@click.option("--replace-after", type=Duration(), help="How long a copy may be away, failed or slow, or never.  [10m]")
@click.option(
    "--failover-after",
    type=Duration(),
    help="How long a host may be silent before its servers restart elsewhere, or never.  [15s]",
)
@click.option(
    "--encrypt/--no-encrypt", "encrypts", default=None, help="Whether new disks are encrypted.  [on in new clusters]"
)
@click.option(
    "--pause-fetch/--resume-fetch",
    "pauses_fetches",
    default=None,
    help="Whether disks that have started from a backup fetch only the blocks that are read.  [resumed]",
)
@pass_session
def set_(
    session: Session,
    repair_rate: str | None,
    scrub_every: int | None,
    replace_after: int | None,
    failover_after: int | None,
    encrypts: bool | None,
    pauses_fetches: bool | None,
) -> None:
    """Set the pace of upkeep, and whether new disks are encrypted."""
    rate = parse_rate_limit(repair_rate, unlimited="unlimited")
    request = SetRingUpkeep(rate, scrub_every, replace_after, failover_after, encrypts, pauses_fetches)
    if request == SetRingUpkeep():
        raise UsageError(
            "nothing to set: give --repair-rate, --scrub-every, --replace-after, --failover-after, --encrypt "
            "or --pause-fetch"
        )
    _show(session.send(request, typed=True), session.as_json)


def parse_rate_limit(text: str | None, *, unlimited: str) -> int | None:
    """Parse an option's rate into bytes a second: at least 1, or 0 for the word `unlimited`. None stays None."""
    if text is None:
        return None
    if text == unlimited:
        return 0
    return max(1, round(parse_rate(text)))


def _period_text(duration_s: float) -> str:
    return compact_duration(duration_s) if duration_s else "never"


def _show(found: RingUpkeep, as_json: bool) -> None:
    """Print the ring's settings, the copies that are being replaced, and the problems."""
    if as_json:
        click.echo(json.dumps(asdict(found)))
        return
    settings = found.settings
    rate = settings.repair_bytes_per_s
    show_pairs(
        [
            ("directories", ", ".join(found.stores) or "none: the ring is not set up"),
            ("repair rate", f"{size_text(rate)}/s for each host" if rate else "unlimited"),
            ("scrub every", _period_text(settings.scrub_every_s)),
            ("replace after", _period_text(settings.replace_after_s)),
            ("failover after", _period_text(settings.failover_after_s)),
            ("new disks", "encrypted" if settings.encrypts else "not encrypted"),
            ("fetch", "paused: disks take from their backups only what is read" if settings.pauses_fetches else ""),
            *map(_line, found.replacements),
            *(("problem", problem) for problem in found.problems),
        ]
    )


def _line(each: Replacement) -> tuple[str, str]:
    """Return the label and text that show the replacement of one copy."""
    if each.obstacle:
        return "cannot move", f"{each.disk}: {each.obstacle}"
    return "moving", f"{each.disk}: from {each.old} to {each.new}, {int(each.progress * 100)}% done"


@ring.command()
@click.argument("name")
@_server_option
@owner_command
def scrub(session: Session, name: str, is_server: bool, project: str) -> None:
    """Compare the copies of a volume or a server now."""
    disks = session.send(ScrubRingDisks(name, project, is_server))["answer"]
    text = f"scrubbing {', '.join(disks)}; `ringstead status` reports any damage that cannot be repaired"
    session.say({"disks": disks}, text)


@ring.command()
@click.argument("name")
@_server_option
@click.option(
    "--from-backup",
    "backup",
    metavar="[BACKUP]",
    is_flag=False,
    flag_value=_NEWEST,
    help="Take the sectors from this backup of the disk, or from its newest one.",
)
@click.option("--zero", is_flag=True, help="Fill the sectors with zeros.")
@click.option(
    "--give-up-fetch",
    is_flag=True,
    help="If the disk has started from a backup that is gone for good: take zeros for all that it has not fetched.",
)
@click.option("--yes", is_flag=True, help="With --give-up-fetch: accept the loss without being asked.")
@owner_command
def repair(
    session: Session,
    name: str,
    is_server: bool,
    backup: str | None,
    zero: bool,
    give_up_fetch: bool,
    yes: bool,
    project: str,
) -> None:
    """Write the sectors that no copy has intact.

    All other sectors stay as they are. A guest that was paused at a lost sector resumes.
    """
    if give_up_fetch:
        if zero or backup is not None:
            raise UsageError("give --give-up-fetch without --from-backup and --zero")
        _give_up_fetches(session, GiveUpFetches(name, project, is_server), yes=yes)
        return
    if zero == (backup is not None):
        raise UsageError("give either --from-backup or --zero")
    if backup == "":
        raise UsageError("the name after --from-backup is empty; leave it out for the newest backup")
    backup_name = "" if backup in (None, _NEWEST) else str(backup)
    request = RepairRingDisks(name, project, is_server, backup_name, zero)
    answers: list[SectorRepair] = []
    while not answers or not answers[-1].is_done:
        answers.append(session.send(request, typed=True))
        if not session.as_json:
            click.echo(_rewritten_line(answers[-1].rewritten))
    snapshots = answers[-1].damaged_snapshots
    may_have_more = any(each.was_list_full for each in answers)
    lines = [f"{name} lists no lost sectors now, and a guest that was paused at one resumes within seconds."]
    if zero:
        lines.append("What those sectors held is gone. Check the guest's file systems and data.")
    else:
        lines.append("Those sectors are older than the rest of the disk. Check the guest's file systems and data.")
    if snapshots:
        lines.append(f"The {named('snapshot', snapshots, 'lacks', 'lack')} sectors too, and can only be deleted.")
    if may_have_more:
        when = "after that" if snapshots else "once a scrub has found them"
        lines.append(f"More may be lost than hosts could list. If so, `ringstead status` names them {when}.")
    rewritten = [asdict(each.rewritten) for each in answers]
    answer = {"rewritten": rewritten, "damaged_snapshots": snapshots, "may_have_more": may_have_more}
    session.say(answer, "\n".join(lines))


def _give_up_fetches(session: Session, request: GiveUpFetches, *, yes: bool) -> None:
    """Say what the disks would lose, and give up their backups if the operator accepts that."""
    failed = session.send(request, typed=True)
    for each in failed:
        size = "an unknown part" if each.left_bytes is None else amount(each.left_bytes)
        click.echo(f"{each.disk} lacks {size} of {each.origin}: {each.problem}", err=True)
    click.echo(
        "That data becomes zeros for good, also in snapshots. If the backup can come back, wait instead.", err=True
    )
    _require_acceptance(yes=yes)
    done = session.send(replace(request, accepted=tuple(each.disk_id for each in failed)), typed=True)
    text = f"{request.name} no longer waits for its backup; check its guest's file systems and data"
    session.say({"disks": [asdict(each) for each in done]}, text)


def _require_acceptance(*, yes: bool) -> None:
    """Raise RingsteadError unless the operator accepts a loss, with --yes or when asked."""
    if not yes and not (sys.stdin.isatty() and click.confirm("Accept the loss?", err=True)):
        raise RingsteadError("nothing was changed; --yes accepts the loss")


def _rewritten_line(done: Rewritten) -> str:
    """Return the line that says which lost sectors of a disk were written, and with what."""
    size = amount(sum(each.length for each in done.ranges))
    what = f"{size} in {counted(len(done.ranges), 'range', 'ranges')} from offset {done.ranges[0].offset}"
    if not done.backup:
        return f"{done.disk}: filled {what} with zeros"
    return f"{done.disk}: restored {what}, as backup {done.backup} had them at {utc_minute(done.backup_s)}"


@ring.command()
@click.argument("name")
@_server_option
@click.option("--yes", is_flag=True, help="Accept the loss without being asked.")
@owner_command
def recover(session: Session, name: str, is_server: bool, yes: bool, project: str) -> None:
    """Go on from the last copy, after two are lost for good.

    That copy may lack recent writes. If one of the other hosts can come back, wait for it instead.
    """
    request = RecoverRingDisks(name, project, is_server)
    plans = session.send(request, typed=True)
    for plan in plans:
        kept, *new = plan.names
        click.echo(f"{plan.disk} goes on from its copy in {kept}, and gets new ones in {' and '.join(new)}.", err=True)
    click.echo(
        "Whatever was written while that copy was away or behind is lost, even if it was flushed. If it was being\n"
        "repaired, its file system may be damaged. The lost copies are never used again.",
        err=True,
    )
    _require_acceptance(yes=yes)
    done = session.send(replace(request, accepted=plans), typed=True)
    text = f"{name} is recovered; restart its guest, and check its file systems"
    session.say({"disks": [asdict(plan) for plan in done]}, text)
