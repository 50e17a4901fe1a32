"""Asks a running cluster for what the rules of ring changes depend on (`move_rules`)."""

from __future__ import annotations

from dataclasses import replace

from proxy.monitoring.health.asking import ask_statistics, states_of, up_in
from proxy.monitoring.health.bodies import NO_CENSUS
from proxy.monitoring.health.census import CensusTaker
from proxy.store.data_format import has_format_4
from proxy.store.store import ObjectStore
from ringstead.rings.move_rules import Conditions, layouts_in_use
from ringstead.rings.policy_advice import known_policies


async def ask_conditions(store: ObjectStore, *, sizes: bool = False) -> Conditions:
    """The state of the devices, and the layouts in use. Only `sizes` or a deleted policy make it list fragments."""
    states = states_of(store.cluster, await ask_statistics(store.cluster))
    table = await known_policies(store)
    census = await CensusTaker(store).take(up_in(states), sizes=sizes) if sizes or table.deleted else NO_CENSUS
    if not up_in(states):  # the cluster is stopped, and its disks are not dead for that
        states = {number: replace(state, up=state.readable) for number, state in states.items()}
        census = replace(census, finished=False)
    return Conditions(states, layouts_in_use(table, census), census.fragment_bytes, has_format_4(store.cluster))
