"""Identity v3. The handlers translate for `proxy.identity`, which has the rules and the records."""

from __future__ import annotations

from ringstead.api.core.routes import Api
from ringstead.api.identity import catalog, credentials, projects, roles, tokens, users

API = Api(
    "identity",
    [catalog.routes, credentials.routes, projects.routes, roles.routes, roles.held, tokens.routes, users.routes],
)
