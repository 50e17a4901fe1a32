"""Identity v3. The handlers translate for `proxy.identity`, which has the rules and the records."""

from __future__ import annotations

from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.routes import Api, Routes

API = Api("identity", routes_beside(__name__, Routes), trailing_slash=True)
