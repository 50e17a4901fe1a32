"""Glewlwyd, an OpenID Connect server from Debian, on a loopback port with a database of its own."""

from __future__ import annotations

import shutil
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
import requests
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from requests.adapters import HTTPAdapter, Retry

from tests.support.cluster import free_port

SCHEMA = Path("/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3")
CLIENT = "storage"
CONFIGURATION = """
port={port}
bind_address="127.0.0.1"
external_url="http://127.0.0.1:{port}"
login_url="login.html"
api_prefix="api"
log_mode="console"
log_level="INFO"
cookie_secure=0
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="/usr/lib/glewlwyd/user"
client_module_path="/usr/lib/glewlwyd/client"
user_auth_scheme_module_path="/usr/lib/glewlwyd/scheme"
plugin_module_path="/usr/lib/glewlwyd/plugin"
hash_algorithm="SHA512"
database={{ type="sqlite3"; path="{database}"; }};
"""


class Glewlwyd:
    """A running server with one client, and a browser in which its first user is logged in."""

    def __init__(self, port: int) -> None:
        self._api = f"http://127.0.0.1:{port}/api"
        self.issuer = f"{self._api}/oidc"
        self._browser = requests.Session()
        self._browser.trust_env = False
        until_it_listens = Retry(total=600, read=0, backoff_factor=0.05, backoff_max=0.1)
        self._browser.mount("http://", HTTPAdapter(max_retries=until_it_listens))
        self._send("POST", "auth/", json={"username": "admin", "password": "password"})  # as the schema creates it
        key, pem = rsa.generate_private_key(65537, 2048), serialization.Encoding.PEM
        parameters = {
            "iss": self.issuer,
            "jwt-type": "rsa",
            "jwt-key-size": "256",
            "key": key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode(),
            "cert": key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo).decode(),
            "jwks-show": True,
            "auth-type-id-token-enabled": True,
            "access-token-duration": 3600,
        }
        self._send("POST", "mod/plugin/", json={"module": "oidc", "name": "oidc", "parameters": parameters})
        client = {"client_id": CLIENT, "redirect_uri": [self._api], "authorization_type": ["id_token"], "enabled": True}
        self._send("POST", "client/", json=client)
        self._send("PUT", "user/admin", json={"scope": ["g_admin", "g_profile", "openid"], "enabled": True})
        self._send("PUT", f"auth/grant/{CLIENT}", json={"scope": "openid"})

    def id_token(self) -> str:
        """The token that the client gets when the user signs in."""
        query = {
            "response_type": "id_token",
            "client_id": CLIENT,
            "redirect_uri": self._api,
            "scope": "openid",
            "nonce": "1",
        }
        location = self._send("GET", "oidc/auth?g_continue", params=query).headers["Location"]
        assert "id_token=" in location, location
        return parse_qs(urlsplit(location).fragment)["id_token"][0]

    def _send(self, method: str, path: str, **more) -> requests.Response:
        answer = self._browser.request(method, f"{self._api}/{path}", allow_redirects=False, timeout=60, **more)
        assert answer.ok, (path, answer.status_code, answer.text)
        return answer


@contextmanager
def glewlwyd(folder: Path) -> Iterator[Glewlwyd]:
    """A server; skips the test where none is installed."""
    if shutil.which("glewlwyd") is None or not SCHEMA.exists():
        pytest.skip("glewlwyd is not installed (apt-get install glewlwyd)")
    port, database, configuration = free_port(), folder / "glewlwyd.db", folder / "glewlwyd.conf"
    with closing(sqlite3.connect(database)) as connection:
        connection.executescript("PRAGMA synchronous=OFF;" + SCHEMA.read_text())
    configuration.write_text(CONFIGURATION.format(port=port, database=database))
    command = ["glewlwyd", f"--config-file={configuration}"]
    with subprocess.Popen(command) as server:
        try:
            yield Glewlwyd(port)
        finally:
            server.kill()
