"""The plan's load balancers."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from scheduler.drivers.network_plan import Balancer, Interface, Listener
from scheduler.networks.balancers import values
from scheduler.networks.balancers.configuration import Configuration
from scheduler.networks.plan.records import PlanRecords, PlanSettings
from scheduler.networks.plan.refusals import Refusals
from scheduler.records.network.balancers import ListenerRecord


def balancer_parts(records: PlanRecords, site: PlanSettings, refusals: Refusals) -> Iterator[Balancer]:
    """Yield the plan's load balancers.

    A disabled one has no listeners. A listener whose certificate can't be decrypted stays closed.
    """

    def listener(record: ListenerRecord) -> Listener:
        if any(key not in site.certificates for key, _ in record.certificates):
            raise LookupError("its certificate was stored with another cluster key; add the certificate again")
        return values.listener_of(record, tuple(site.certificates[key] for key, _ in record.certificates))

    def part(configuration: Configuration) -> Balancer:
        live, record = configuration.in_service(), configuration.record
        [port] = records.layout.ports[record.id]
        [vip] = (each for each in port.fixed if each.address == record.address)
        return Balancer(
            record.id,
            Interface(record.network_id, port.record.mac, (vip.with_prefix,)),
            values.routes_of(vip.subnet),
            refusals.each(record.id, "listener", live.listeners, listener),
            tuple(values.pool_of(live, each, records.reserved[record.network_id]) for each in live.pools),
        )

    for key, configuration in records.balancers.items():
        if built := refusals.attempt(key, "the load balancer", partial(part, configuration)):
            yield built
