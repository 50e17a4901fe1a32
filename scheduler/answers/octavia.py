"""Load balancers and their parts as Octavia shows them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from scheduler.answers.networks import BalancerDetails
from scheduler.answers.neutron import Json, owned_by
from scheduler.formats.public_names import time_z
from scheduler.networks.balancers.rules import HTTP_CHECKS
from scheduler.networks.balancers.status import COUNTERS, Provisioning
from scheduler.records.network.balancers import (
    BalancerRecord,
    Common,
    ListenerRecord,
    MemberPoolRecord,
    MemberRecord,
    MonitorRecord,
)
from scheduler.transactions.display_names import displayed

Table = Mapping[str, str]
"""The fields of a record, by Octavia's names."""

COMMON: Final[Table] = {
    "admin_state_up": "enabled",
    "description": "description",
    "tags": "tags",
}
LISTENER: Final[Table] = {
    **COMMON,
    "allowed_cidrs": "allowed_cidrs",
    "connection_limit": "connections_max",
    "insert_headers": "headers",
    "timeout_client_data": "client_timeout_ms",
    "timeout_member_connect": "connect_timeout_ms",
    "timeout_member_data": "member_timeout_ms",
    "timeout_tcp_inspect": "inspect_timeout_ms",
}
POOL: Final[Table] = {**COMMON, "lb_algorithm": "algorithm"}
MEMBER: Final[Table] = {
    **COMMON,
    "weight": "weight",
    "backup": "backup",
    "monitor_address": "monitor_address",
    "monitor_port": "monitor_port",
}
MONITOR: Final[Table] = {
    **COMMON,
    "delay": "delay_s",
    "timeout": "timeout_s",
    "max_retries": "rise",
    "max_retries_down": "fall",
    "http_method": "method",
    "url_path": "path",
    "expected_codes": "codes",
    "http_version": "http_version",
    "domain_name": "domain",
}
BALANCER_FIXED: Final[Mapping[str, object]] = {
    "additional_vips": [],
    "availability_zone": None,
    "flavor_id": None,
    "vip_qos_policy_id": None,
    "vip_vnic_type": "normal",
}
"""What is not offered, as it is shown. A request may repeat these values, or send an empty one."""
_TLS_FIXED: Final = dict.fromkeys(("alpn_protocols", "tls_ciphers", "tls_versions"))
LISTENER_FIXED: Final[Mapping[str, object]] = {
    **_TLS_FIXED,
    **dict.fromkeys(("client_ca_tls_container_ref", "client_crl_container_ref", "hsts_max_age")),
    "client_authentication": "NONE",
    "hsts_include_subdomains": False,
    "hsts_preload": False,
    "l7policies": [],
}
POOL_FIXED: Final[Mapping[str, object]] = {
    **_TLS_FIXED,
    **dict.fromkeys(("tls_container_ref", "ca_tls_container_ref", "crl_container_ref")),
    "tls_enabled": False,
}


def time_text(time_s: float) -> str | None:
    """2026-12-17T00:00:00, as Octavia and Barbican have it; None for never."""
    return time_z(time_s).removesuffix("Z") if time_s else None


def _status(details: BalancerDetails, record: Common) -> Json:
    return {
        "id": record.id,
        "name": displayed(record) if isinstance(record, BalancerRecord) else record.name,
        "provisioning_status": details.provisioning.value,
        "operating_status": details.states[record.id].value,
    }


def _common(details: BalancerDetails, record: Common, table: Table) -> Json:
    values = {name: getattr(record, field) for name, field in table.items()}
    if isinstance(record, MemberRecord | MonitorRecord):  # Octavia's have no description
        values["ringstead:description"] = values.pop("description")
    first_run_s = 0 if details.provisioning is Provisioning.PENDING_CREATE else record.created_s
    return {
        **_status(details, record),
        **{name: list(value) if isinstance(value, tuple) else value for name, value in values.items()},
        **owned_by(details.record.project),
        "created_at": time_text(record.created_s),
        "updated_at": time_text(record.updated_s or first_run_s),  # to Octavia, becoming ACTIVE is an update
    }


def _ids(records: Iterable[Common]) -> list[Json]:
    return [{"id": each.id} for each in records]


def balancer(details: BalancerDetails, record: BalancerRecord) -> Json:
    return {
        **_common(details, record, COMMON),
        **BALANCER_FIXED,
        "provider": record.provider,
        "vip_address": record.address,
        "vip_network_id": record.network_id,
        "vip_subnet_id": record.subnet_id,
        "vip_port_id": record.port_id,
        "vip_sg_ids": list(details.group_ids),
        "listeners": _ids(details.configuration.listeners),
        "pools": _ids(details.configuration.pools),
    }


def whole_balancer(details: BalancerDetails) -> Json:
    """Return a load balancer with its parts in full, as the API answers its creation."""
    configuration, pools = details.configuration, []
    for each in configuration.pools:
        check = configuration.monitor_of(each.id)
        members = [member(details, one) for one in configuration.members_of(each.id)]
        pools.append({**pool(details, each), "members": members, "healthmonitor": check and monitor(details, check)})
    listeners = [listener(details, each) for each in configuration.listeners]
    return {**balancer(details, details.record), "listeners": listeners, "pools": pools}


def listener(details: BalancerDetails, record: ListenerRecord) -> Json:
    """References to certificates read as they were written."""
    references = [written for _, written in record.certificates]
    return {
        **_common(details, record, LISTENER),
        **LISTENER_FIXED,
        "loadbalancers": _ids([details.record]),
        "protocol": record.protocol,
        "protocol_port": record.port,
        "default_pool_id": record.pool_id or None,
        "allowed_cidrs": list(record.allowed_cidrs) or None,
        "insert_headers": dict(record.written_headers) or dict.fromkeys(record.headers, "true"),
        "default_tls_container_ref": references[0] if references else None,
        "sni_container_refs": references[1:],
    }


def pool(details: BalancerDetails, record: MemberPoolRecord) -> Json:
    configuration = details.configuration
    check = configuration.monitor_of(record.id)
    persistence = {"type": record.persistence, "cookie_name": record.cookie or None}
    persistence |= dict.fromkeys(("persistence_timeout", "persistence_granularity"))
    return {
        **_common(details, record, POOL),
        **POOL_FIXED,
        "loadbalancers": _ids([details.record]),
        "listeners": _ids(configuration.listeners_of(record.id)),
        "members": _ids(configuration.members_of(record.id)),
        "healthmonitor_id": check and check.id,
        "protocol": record.protocol,
        "session_persistence": persistence if record.persistence else None,
    }


def member(details: BalancerDetails, record: MemberRecord) -> Json:
    """What is not set is null."""
    return {
        **_common(details, record, MEMBER),
        "address": record.written_address or record.address,
        "protocol_port": record.port,
        "subnet_id": record.subnet_id or None,
        "monitor_address": record.written_monitor_address or record.monitor_address or None,
        "monitor_port": record.monitor_port or None,
        "vnic_type": "normal",
    }


def monitor(details: BalancerDetails, record: MonitorRecord) -> Json:
    """Return a health monitor as the API shows it. Only an HTTP or HTTPS check has the fields of a request."""
    return {
        **_common(details, record, MONITOR),
        **dict.fromkeys(() if record.kind in HTTP_CHECKS else ("http_method", "url_path", "expected_codes")),
        "type": record.kind,
        "pools": [{"id": record.pool_id}],
        "http_version": float(record.http_version) if record.http_version else None,
        "domain_name": record.domain or None,
    }


def status_tree(details: BalancerDetails) -> Json:
    """Return the tree of states, from the load balancer through its listeners to their members.

    The API reference and gophercloud call a pool's monitor `healthmonitor`, and Octavia itself `health_monitor`.
    Only the reference has `pools` at the top, so an empty list is left out.
    """
    configuration = details.configuration

    def of_pool(record: MemberPoolRecord) -> Json:
        check, members = configuration.monitor_of(record.id), configuration.members_of(record.id)
        shown = {**_status(details, check), "type": check.kind} if check else {}
        return {
            **_status(details, record),
            "healthmonitor": shown,
            **({"health_monitor": shown} if check else {}),
            "members": [{**_status(details, m), "address": m.address, "protocol_port": m.port} for m in members],
        }

    pools = {each.id: of_pool(each) for each in configuration.pools}
    listeners = [
        {**_status(details, each), "l7policies": [], "pools": [pools[each.pool_id]] if each.pool_id in pools else []}
        for each in configuration.listeners
    ]
    all_pools = {"pools": list(pools.values())} if pools else {}
    return {**_status(details, details.record), "listeners": listeners, **all_pools}


def statistics(details: BalancerDetails, listeners: Iterable[ListenerRecord]) -> Json:
    counters = [details.counters[each.id] for each in listeners]
    return {name: sum(each[name] for each in counters) for name in COUNTERS}
