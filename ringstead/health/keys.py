"""What `status` says about the nodes' keys and the cluster key. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from proxy.monitoring.health.names import listed
from proxy.monitoring.health.verdict import HealthVerdict, Level
from ring.topology import Device
from ringstead.node.certificates import fingerprint
from ringstead.node.keys.knowledge import Knowledge
from ringstead.node.record import Record
from ringstead.processes.findings import Finding
from ringstead.settings.key_generations import Stage
from storage_node.wire.operations import Statistics

UNLISTED: Final = "node-unlisted"
CLUSTER_KEY: Final = "cluster-key"


def key_findings(known: Knowledge, record: Record | None, answering: set[int], *, is_refused: bool) -> list[Finding]:
    """Return the findings of one node's state. `is_refused` says that the other nodes do not accept this one."""
    if is_refused:
        command = f"ringstead node admit n{known.number} {fingerprint(known.certificate)}"
        text = "the other nodes do not accept this one"
        return [Finding(Level.FAILING, text, f"run `{command}` on one of them", UNLISTED, f"n{known.number}")]
    return [*_of_list(known, record, answering), *_of_cluster_key(known)]


def while_shut_out(
    verdict: HealthVerdict, devices: Iterable[tuple[Device, Statistics | None]], known: Knowledge
) -> HealthVerdict:
    """Take the advice to start nodes out of the verdict, if all that are down are shut out."""
    nodes = known.nodes
    shut_out = {address for number, (address, _) in nodes.addresses.items() if nodes.has_shut_out(number)}
    down = {device.node for device, figures in devices if figures is None}
    if not down or not down <= shut_out or not verdict.advises_removal:
        return verdict
    return replace(verdict, detail="", advises_removal=False)


def _of_list(known: Knowledge, record: Record | None, answering: set[int]) -> Iterator[Finding]:
    nodes = known.nodes
    if not nodes.is_closed:
        if absent := [number for number in known.others if number not in answering]:
            text = f"nodes accept whoever has the cluster key until they have met {_names(absent)}"
            yield Finding(Level.ATTENTION, text, "start what is down, or remove it", CLUSTER_KEY, "open")
        return
    if record is None:
        return
    for member in record.members:
        admit = f"`ringstead node admit {member.name}`"
        if nodes.has_shut_out(member.number):
            remedy = f"replace or remove it; if it is back in your hands, run {admit}"
            yield Finding(Level.ATTENTION, f"{member} is shut out", remedy, UNLISTED, member.name)
        elif member.number not in nodes.certificates and member.number in nodes.addresses:
            text = f"the nodes have no key of {member}"
            yield Finding(Level.ATTENTION, text, f"when it runs, run {admit}", UNLISTED, member.name)


def _of_cluster_key(known: Knowledge) -> Iterator[Finding]:
    generations, rotate = known.generations, "ringstead key cluster rotate"
    if revoked := known.who_knows_present(only_revoked=True):
        text = f"the revoked {_names(revoked)} still {_verb(revoked)} the present cluster key"
        yield Finding(Level.ATTENTION, text, f"run `{rotate} --now`", CLUSTER_KEY, "revoked")
    elif removed := known.who_knows_present():
        text = f"the removed {_names(removed)} still {_verb(removed)} the present cluster key"
        remedy = f"run `{rotate}`, unless the system disk was erased"
        yield Finding(Level.WELL, text, remedy, CLUSTER_KEY, "removed")
    if generations.newest.stage < Stage.RENEWED:
        text = "the rotation of the cluster key is not finished"
        yield Finding(Level.ATTENTION, text, f"unless it still runs, run `{rotate}` again", CLUSTER_KEY, "unfinished")
    elif generations.next_end_s is not None:
        end = datetime.fromtimestamp(generations.next_end_s, UTC)
        text = f"the earlier CA and its tokens end on {end:%Y-%m-%d %H:%M} UTC"
        yield Finding(Level.WELL, text, "give clients the new ca.pem before then", CLUSTER_KEY, "grace")


def _names(numbers: list[int]) -> str:
    return listed([f"n{number}" for number in numbers], "and")


def _verb(numbers: list[int]) -> str:
    return "knows" if len(numbers) == 1 else "know"
