"""Released names, members and keyword arguments that are only spelled differently now.

Problem: most of their modules have not moved, so no old import path tells that a program wants the old spelling.

Idea: a table of old and new words for each module. Once such a module is loaded, whatever has a new word as its name gets
the old one as an alias. A public function with an old keyword gets a wrapper.

Limit: Ringstead uses the new names, so overriding or patching an alias does not affect it. Members of protocols, which
other programs implement, therefore keep their names.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from types import FunctionType, ModuleType
from typing import Any

RESPELLED = {
    "proxy.access.identity_policy": {"Verdict": "PolicyVerdict"},
    "proxy.access.policy_language": {"Kind": "PolicyKind"},
    "proxy.audit.log": {"Entry": "AuditEntry"},
    "proxy.identity.ldap": {"Entry": "LdapEntry"},
    "proxy.monitoring.health.verdict": {"Verdict": "HealthVerdict"},
    "proxy.monitoring.health.watch": {"LOOK_S": "POLL_S", "look": "poll"},
    "proxy.removal.deleted_accounts": {"grave": "deleted"},
    "proxy.s3.objects.unfinished": {"tend": "maintain"},
    "proxy.store.writes.leftover_segments": {"leaving": "leftover"},
    "replicator.comparing.container_watch": {"look": "poll", "looked_s": "polled_s"},
    "replicator.copying.catalog_plan": {"Verdict": "CatalogVerdict"},
    "replicator.copying.objects": {"errands": "jobs"},
    "replicator.copying.repair": {"Verdict": "RepairOutcome"},
    "replicator.copying.transfer": {"Errand": "CopyJob", "errands": "jobs"},
    "replicator.daemons.aborter": {"look": "poll"},
    "replicator.daemons.auditor": {
        "SUSPECTS_LOOK_S": "SUSPECTS_POLL_S",
        "look_at_last_writes": "audit_last_writes",
        "look_at_suspects": "audit_suspects",
    },
    "replicator.daemons.daemon": {"look": "poll", "look_every": "poll_every"},
    "replicator.daemons.expirer": {"look": "poll"},
    "replicator.daemons.filling": {"look": "poll"},
    "replicator.daemons.lifecycle": {"look": "poll"},
    "replicator.daemons.reaper": {"look": "poll"},
    "replicator.daemons.replicator": {"RETURN_LOOK_S": "RETURN_POLL_S"},
    "replicator.daemons.updater": {"DEVICES_LOOK_S": "DEVICES_POLL_S", "look_pace": "poll_pace"},
    "ring.builder.rebalance": {"Plan": "RebalancePlan"},
    "ring.builder.wide_domain": {"Work": "ReassignmentState"},
    "ring.generations": {"look": "poll"},
    "ring.topology": {"Kind": "DeviceKind"},
    "ringstead.api.compute.creation": {"new_card": "new_nic"},
    "ringstead.api.compute.views": {"Work": "NovaTaskNames"},
    "ringstead.api.console.buckets.listing": {"Entry": "ListingEntry"},
    "ringstead.api.console.cloud.server_actions": {"add_card": "add_nic", "remove_card": "remove_nic"},
    "ringstead.api.console.cluster.ring_plans": {"Plan": "RingChangePlan"},
    "ringstead.api.console.frame.site": {"Site": "ConsoleApp"},
    "ringstead.api.ec2.resources": {"Kind": "Ec2Resource"},
    "ringstead.commands.cloud.compute.nics": {"parse_card": "parse_nic", "with_cards": "with_nics"},
    "ringstead.commands.imports.compare": {"Verdict": "KeyVerdict"},
    "ringstead.node.run": {"LOOK_S": "POLL_S"},
    "ringstead.rings.following": {"LOOK_S": "POLL_S"},
    "ringstead.rings.spread": {"LOOK_S": "POLL_S"},
    "ringstead.services.controller.released": {"new_card": "new_nic"},
    "ringstead.services.daemons.node_figures": {"desk": "control"},
    "ringstead.services.daemons.store_daemons": {"grave": "deleted"},
    "ringstead.services.storage.control": {"LOOK_S": "POLL_S", "look": "check"},
    "ringstead.services.storage.service": {"LOOK_S": "POLL_S"},
    "scheduler.claims.rows": {"Picture": "ClaimsSnapshot"},
    "scheduler.claims.write": {"picture": "snapshot"},
    "scheduler.sql.database": {"LOCK_LOOK_S": "LOCK_POLL_S"},
    "scheduler.drivers.networking": {
        "Card": "WantedNic",
        "CardFacts": "NicFacts",
        "cards": "nics",
        "server_cards": "server_nics",
    },
    "scheduler.lifecycle.actions.adopt": {"LOOKS_MAX": "POLLS_MAX"},
    "scheduler.lifecycle.actions.adopt_vm": {"adopt_cards": "adopt_nics"},
    "scheduler.lifecycle.actions.move": {"ARRIVAL_LOOKS": "ARRIVAL_POLLS"},
    "scheduler.lifecycle.actions.networks": {
        "add_card": "add_nic",
        "put_cards": "put_nics",
        "remove_card": "remove_nic",
    },
    "scheduler.lifecycle.adoption.adoption_operations": {"desk": "transaction"},
    "scheduler.lifecycle.backups.description": {"SavedCard": "SavedNic", "desk": "transaction"},
    "scheduler.lifecycle.backups.operations": {"desk": "transaction"},
    "scheduler.lifecycle.backups.planner": {"desk": "transaction"},
    "scheduler.lifecycle.backups.restores": {"desk": "transaction"},
    "scheduler.lifecycle.backups.schedules": {"desk": "transaction"},
    "scheduler.lifecycle.servers.change_operations": {"Work": "ServerAndTask", "desk": "transaction"},
    "scheduler.lifecycle.controller": {"FIRST_LOOK_S": "FIRST_POLL_S"},
    "scheduler.lifecycle.servers.creation_operations": {"desk": "transaction"},
    "scheduler.lifecycle.servers.group_operations": {"desk": "transaction"},
    "scheduler.networks.operations.status": {"CardStatus": "NicStatus"},
    "scheduler.lifecycle.observed.reconcile": {"Kind": "DifferenceKind", "Picture": "CloudState", "picture": "state"},
    "scheduler.lifecycle.observed.refresh": {
        "LOOK_AGAIN_TIMEOUT_S": "REPOLL_TIMEOUT_S",
        "LOOK_TIMEOUT_S": "POLL_TIMEOUT_S",
        "look": "poll",
    },
    "scheduler.lifecycle.observed.repair": {"LOOK_TIMEOUT_S": "POLL_TIMEOUT_S", "take_picture": "read_state"},
    "scheduler.lifecycle.observed.watch": {"look": "poll"},
    "scheduler.transactions.operations": {"desk": "transaction"},
    "scheduler.pools.links": {"look": "poll"},
    "scheduler.lifecycle.servers.server_operations": {"desk": "transaction"},
    "scheduler.lifecycle.servers.snapshot_operations": {"desk": "transaction"},
    "scheduler.lifecycle.adoption.takeover_operations": {"desk": "transaction"},
    "scheduler.lifecycle.volumes.volume_operations": {"desk": "transaction"},
    "scheduler.networks.layout": {"card": "nic"},
    "scheduler.networks.ports": {
        "CARDS_MAX": "NICS_MAX",
        "NewCard": "NewNic",
        "add_cards": "add_nics",
        "card": "nic",
        "cards": "nics",
        "wanted_cards": "wanted_nics",
    },
    "scheduler.placement.placement": {"Verdict": "HostVerdict"},
    "scheduler.answers.networks": {"CardWork": "NicWork"},
    "scheduler.service.network.nics": {"CardWork": "NicWork", "card_task": "nic_task"},
    "scheduler.xen.networking.nics": {
        "Cards": "Nics",
        "cards": "nics",
        "picture": "cache",
        "server_cards": "server_nics",
    },
    "scheduler.xen.networking.guests": {"picture": "cache"},
    "scheduler.xen.networking.pool": {"cards": "nics", "server_cards": "server_nics"},
    "scheduler.xen.pool.context": {"picture": "cache"},
    "scheduler.xen.pool.facts": {"picture": "cache"},
    "scheduler.xen.pool.follower": {"picture": "cache"},
    "scheduler.xen.pool.ownership": {"picture": "cache"},
    "scheduler.xen.pool.cache": {"Picture": "PoolCache"},
    "scheduler.xen.verbs.arrivals": {"picture": "cache"},
    "scheduler.xen.verbs.attachments": {"picture": "cache"},
    "scheduler.xen.verbs.disks": {"picture": "cache"},
    "scheduler.xen.verbs.move_map": {"picture": "cache"},
    "scheduler.xen.verbs.servers": {"picture": "cache"},
    "scheduler.xen.verbs.traffic": {"picture": "cache"},
    "scheduler.xensim.calls.vm_migrate": {"Plan": "MigrationPlan"},
    "scheduler.xensim.model.jobs": {"Work": "JobDelay"},
    "scheduler.xensim.model.migration": {"Plan": "MigrationPlan"},
    "scheduler.xensim.network.vhd": {"Plan": "VhdPlan"},
    "scheduler.xensim.site": {"Site": "SimulatedPools"},
    "storage_node.device.device": {"Work": "UpkeepJob"},
    "storage_node.device.upkeep.work": {"Work": "UpkeepJob"},
    "storage_node.wire.bulk": {"Kind": "BulkMessageKind"},
    "storage_node.wire.bulk_client": {"look_after": "maintain", "look_after_paused": "maintain_paused"},
    "storage_node.wire.client": {"FILLING_LOOK_S": "FILLING_POLL_S", "PROGRESS_LOOK_S": "PROGRESS_POLL_S"},
    "storage_node.wire.handshake": {"Verdict": "HandshakeVerdict"},
    "storage_node.wire.operations": {"Entry": "ObjectEntry"},
}
"""By module as it is called now."""


def restore_spellings(module: ModuleType) -> None:
    """Add the old words to a module and to the classes and functions that it defines."""
    classes = [each for each in vars(module).values() if isinstance(each, type) and each.__module__ == module.__name__]
    owners: list[object] = [module, *classes]
    words = RESPELLED[module.__name__]
    for owner in owners:
        for name, value in list(vars(owner).items()):
            is_public = name == "__init__" or not name.startswith("_")
            if is_public and isinstance(value, FunctionType) and value.__module__ == module.__name__:
                setattr(owner, name, _with_old_keywords(value, words))
    for old, new in words.items():
        for owner in owners:
            if old in vars(owner):
                continue
            if _is_attribute(owner, new):
                setattr(owner, old, renamed_attribute(new))
            elif new in vars(owner):
                setattr(owner, old, vars(owner)[new])


def renamed_attribute(name: str) -> property:
    """A property that reads and writes the attribute which has this name now."""
    return property(lambda self: getattr(self, name), lambda self, value: setattr(self, name, value))


def _is_attribute(owner: object, name: str) -> bool:
    """Whether the name is a field of a class, or its constructor sets it."""
    members = vars(owner)
    if not isinstance(owner, type) or callable(members.get(name)):
        return False
    constructor = getattr(members.get("__init__"), "__wrapped__", members.get("__init__"))
    is_set = isinstance(constructor, FunctionType) and name in constructor.__code__.co_names
    return is_set or name in members.get("__annotations__", ())


def _with_old_keywords(function: FunctionType, words: dict[str, str]) -> Callable[..., Any]:
    code = function.__code__
    taken = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    renamed = {old: new for old, new in words.items() if new in taken and old not in taken}
    if not renamed:
        return function
    import inspect  # takes 10 ms, and commands don't get here

    def call(*arguments: object, **keywords: object) -> Any:
        if not keywords:
            return function(*arguments)
        given = {new: keywords.pop(old) for old, new in renamed.items() if old in keywords}
        return function(*arguments, **keywords, **given)

    async def call_async(*arguments: object, **keywords: object) -> Any:
        return await call(*arguments, **keywords)

    wrapper = wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)
    signature = inspect.signature(function)
    added = [inspect.Parameter(old, inspect.Parameter.KEYWORD_ONLY, default=None) for old in renamed]
    parameters = sorted([*signature.parameters.values(), *added], key=lambda each: each.kind)
    vars(wrapper)["__signature__"] = signature.replace(parameters=parameters)
    return wrapper
