"""The first boot of a new node's system, which gets its join token.

The token is made only when that system calls with the approved installer's secret, and anew for each of its boots. So it is
on no disk, and a power cut in the middle of `node join` is followed by a second try.
"""

from __future__ import annotations

import math
from dataclasses import replace

from ringstead_common.trio_waiting import polls
from scheduler.formats.installer_protocol import Caller, Join, Order
from scheduler.metal.join_plan import join_options
from scheduler.metal.machines import ip_of
from scheduler.metal.tasks import marks, sightings
from scheduler.metal.tasks.stage import BOOT_S_MAX, POLL_S, MachineStage, Silence, action
from scheduler.records.infrastructure.machines import NodeSetup
from scheduler.tasks.machine_services import ClusterNode
from scheduler.tasks.task_data.machines import MachineData
from scheduler.tasks.tools import Outcome
from scheduler.transactions.operations import WrongStateForThis


@action
async def join_cluster(stage: MachineStage) -> Outcome:
    """Give the machine's new system its join token, and wait until it is a node that the cluster reaches."""
    setup = stage.data.setup or NodeSetup()
    await marks.claim(stage.services, stage.machine.id, stage.data, stage.data.key)
    silence = Silence()
    await _await_node_start(stage, setup, silence)
    async for _ in polls(math.inf, POLL_S):
        node = _at_address(await stage.services.nodes(), setup)
        if node is not None and node.is_up:
            return Outcome(data=MachineData(node=node.name))
        if node is None or silence.measure() >= BOOT_S_MAX:
            break
    raise WrongStateForThis("its node has started, but the cluster does not reach it; see `ringstead node list`")


async def _await_node_start(stage: MachineStage, setup: NodeSetup, silence: Silence) -> None:
    """Order each boot of the new system to join, until it says that its node runs.

    Raises WrongStateForThis if the join fails, the system stays silent, or the machine loses power.
    """
    has_advised = False
    async for _ in polls(math.inf, POLL_S):
        installer = await stage.installer()
        status = installer.status
        if status.caller is Caller.NODE:
            return
        order_id = stage.order_id(f"join/{status.boot_id}")
        if status.report.order_id == order_id and status.report.error:
            raise WrongStateForThis(f"it is installed, but did not join: {status.report.error}")
        if status.caller is Caller.SYSTEM and installer.order_id != order_id:
            join = Join(join_options(setup), await _invite(stage, setup))
            mark_invited = stage.change(setup=replace(setup, is_invited=True))
            await stage.give_order(Order(order_id, join=join), mark_invited)
        if silence.measure(installer) >= BOOT_S_MAX:
            advice = _advice(stage, setup)
            raise WrongStateForThis(f"its new system did not call within {BOOT_S_MAX / 60:.0f} minutes; {advice}")
        is_late = silence.measure() >= sightings.FIRST_S and status.caller is Caller.RAMDISK
        if is_late and not has_advised:
            has_advised = True
            await stage.show_sighting(f"its new system has not called yet; {_advice(stage, setup)}")
        if silence.is_in_doubt() and await stage.is_off():
            raise WrongStateForThis("it lost power before it had joined; repeat the command")


def _advice(stage: MachineStage, setup: NodeSetup) -> str:
    """Say what to check while the new system is silent."""
    advice = (
        f"look at the machine's screen, and check that it boots from disk {setup.system_disk}, "
        f"and that {setup.address} reaches the nodes"
    )
    return f"{stage.data.disk_refusal}; {advice}" if stage.data.disk_refusal else advice


def _at_address(nodes: tuple[ClusterNode, ...], setup: NodeSetup) -> ClusterNode | None:
    """Return the node that has the setup's address, if any."""
    return next((node for node in nodes if node.address == ip_of(setup)), None)


async def _invite(stage: MachineStage, setup: NodeSetup) -> tuple[str, ...]:
    """Make the join tokens for the new node, which takes the place of the node that it reinstalls or replaces.

    An earlier try may have left a member that holds nothing. The new one then takes that one's place.
    """
    if setup.reinstalls:
        return await stage.services.invite(reinstalls=setup.reinstalls)
    nodes = await stage.services.nodes()
    earlier = [node.name for node in nodes if node.name == setup.replaces]
    unused = [node for node in nodes if not node.is_in_ring]
    at_address = _at_address(nodes, setup)
    earlier += [node.name for node in unused if node == at_address or node.name == stage.data.node]
    return await stage.services.invite(replaces=next(iter(earlier), ""))
