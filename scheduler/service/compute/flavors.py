"""Changes of flavors. Sizes never change, and existing servers keep what their flavor required when they got it.

An extra spec that Nova would act on is enforced or refused. If it were stored, the flavor would promise pinned CPUs or
limits that no server gets. All others are notes.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.lifecycle.servers.labels import KEYS_MAX, Labels, changed_metadata, check_description
from scheduler.records import store
from scheduler.records.types import FlavorRecord
from scheduler.requests.images import SetFlavor, SetFlavorAccess
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import TransactionContext, check_name

PROJECTS_MAX: Final = 1000
_KEY: Final = re.compile(r"[A-Za-z0-9_:. -]{1,255}")
_ENFORCED_BY_NOVA: Final = re.compile(
    r"(hw|hw_rng|hw_video|os|quota|accel|pci_passthrough|capabilities|vmware|powervm|aggregate_instance_extra_specs"
    r"|(resources|trait)([0-9_][\w-]*)?):.*|group_policy|hide_hypervisor_id"
)


@handles(SetFlavor)
async def set_flavor(request: SetFlavor, context: Context) -> FlavorRecord:
    def change(transaction: TransactionContext) -> FlavorRecord:
        flavor = store.named(transaction.connection, FlavorRecord, request.name, lock=True)
        before = dict.fromkeys(flavor.required_traits, True) | dict.fromkeys(flavor.forbidden_traits, False)
        traits = before | {check_name("trait", name): wanted for name, wanted in request.traits.items()}
        tags = [tag for tag in flavor.required_tags if tag.partition("=")[0] not in request.aggregate_metadata]
        tags += [check_name("tag", f"{k}={v}") for k, v in request.aggregate_metadata.items() if v is not None]
        if len(traits) + len(tags) > KEYS_MAX:
            raise RequestError(f"a flavor has at most {KEYS_MAX} requirements")
        store.change(
            transaction.connection,
            FlavorRecord,
            flavor.id,
            description=flavor.description if request.description is None else check_description(request.description),
            required_traits=sorted(name for name, wanted in traits.items() if wanted),
            forbidden_traits=sorted(name for name, wanted in traits.items() if wanted is False),
            required_tags=sorted(tags),
            extra_specs=_changed_specs(flavor.extra_specs, request.extra_specs),
        )
        return store.named(transaction.connection, FlavorRecord, flavor.id)

    return await context.controller.request(change)


def _changed_specs(present: Mapping[str, str], changes: Mapping[str, str | None]) -> dict[str, str]:
    added = {key: value for key, value in changes.items() if value is not None}
    for key, value in added.items():
        if not _KEY.fullmatch(key):
            raise RequestError(f"extra spec {short(key)!r} must have 1 to 255 letters, digits, spaces and any of _:.-")
        if _ENFORCED_BY_NOVA.fullmatch(key):
            raise RequestError(
                f"the extra spec {short(f'{key}={value}')!r} is not supported, and would have no effect; only "
                "trait:NAME=required or forbidden, and aggregate_instance_extra_specs:KEY=VALUE are enforced"
            )
    return changed_metadata(present, Labels(metadata=added, remove_keys=tuple(changes)))


@handles(SetFlavorAccess)
async def set_flavor_access(request: SetFlavorAccess, context: Context) -> FlavorRecord:
    project = check_name("project", request.for_project)

    def change(transaction: TransactionContext) -> FlavorRecord:
        flavor = store.named(transaction.connection, FlavorRecord, request.name, lock=True)
        if not flavor.private:
            raise ServiceError(ErrorKind.CONFLICT, f"flavor {flavor.name} is public: every project can use it")
        if request.offered and project in flavor.projects:
            raise store.NameTaken(f"project {project} has access to flavor {flavor.name} already")
        if not request.offered and project not in flavor.projects:
            raise store.NoSuchRecord(f"project {project} has no access to flavor {flavor.name}")
        projects = sorted({*flavor.projects} ^ {project})
        if len(projects) > PROJECTS_MAX:
            raise RequestError(f"a private flavor is offered to at most {PROJECTS_MAX} projects")
        store.change(transaction.connection, FlavorRecord, flavor.id, projects=projects)
        return store.get(transaction.connection, FlavorRecord, flavor.id)

    return await context.controller.request(change)


def withdraw_flavors(connection: Connection, project: str) -> None:
    """Withdraw an ending project's private flavors, so that a later one of its name gets none."""
    for listed in store.all_of(connection, FlavorRecord, private=True):
        flavor = store.find(connection, FlavorRecord, listed.id, lock=True)
        if flavor is not None and project in flavor.projects:
            store.change(connection, FlavorRecord, flavor.id, projects=sorted({*flavor.projects} - {project}))
