"""The routes of Compute, put together."""

from __future__ import annotations

from typing import Final

from ringstead.api.compute import (
    placement,
    versions,
)
from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.errors import fault_body
from ringstead.api.core.routes import Api, Routes
from ringstead.api.usage import api as usage

API: Final = Api(
    "compute",
    [*routes_beside(__name__, Routes, skip=[placement.__name__]), usage.compute_routes],
    fault_body,
    (versions.LOWEST, versions.HIGHEST),
    old_prefix=(versions.OLD_PREFIX, versions.PREFIX),
    old_header="X-OpenStack-Nova-API",
)
