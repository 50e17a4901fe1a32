"""Identity v3. The handlers translate for `proxy.identity`, which has the rules and the records."""

from __future__ import annotations

from ringstead.api.core.routes import Api
from ringstead.api.identity import (
    assignments,
    catalog,
    catalog_changes,
    credentials,
    projects,
    roles,
    tokens,
    trusts,
    users,
    versions,
)

_MODULES = (assignments, catalog, catalog_changes, credentials, projects, roles, tokens, trusts, users, versions)
API = Api("identity", [assignments.held, *(module.routes for module in _MODULES)])
