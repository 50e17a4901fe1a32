"""The routes of Compute, put together."""

from __future__ import annotations

from typing import Final

from ringstead.api.compute import (
    actions,
    aggregates,
    attachments,
    creation,
    diagnostics,
    events,
    extensions,
    flavors,
    groups,
    hosts,
    interfaces,
    key_pairs,
    labels,
    migrations,
    quotas,
    servers,
    versions,
)
from ringstead.api.compute.proxies import images, networks, security_groups
from ringstead.api.core.errors import fault_body
from ringstead.api.core.routes import Api
from ringstead.api.usage import api as usage

API: Final = Api(
    "compute",
    [
        actions.routes,
        aggregates.routes,
        attachments.routes,
        creation.routes,
        diagnostics.routes,
        events.routes,
        extensions.routes,
        flavors.routes,
        groups.routes,
        hosts.routes,
        images.routes,
        images.metadata_routes,
        interfaces.routes,
        key_pairs.routes,
        labels.routes,
        migrations.routes,
        networks.routes,
        quotas.routes,
        security_groups.routes,
        security_groups.server_routes,
        servers.routes,
        usage.compute_routes,
        versions.routes,
    ],
    fault_body,
    (versions.LOWEST, versions.HIGHEST),
    old_prefix=(versions.OLD_PREFIX, versions.PREFIX),
)
