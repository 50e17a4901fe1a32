"""Logging in as Swift's own client does: v1 with ST_* variables, or Keystone v3 with OS_* variables.

Source: Swift's middleware tempauth; the Identity API's POST /v3/auth/tokens.

Invariant: no message and no repr has a password, a secret or a token.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from ringstead.commands.imports.endpoints import check_endpoint
from ringstead.commands.imports.swift.connection import LOGIN, Answer, Connections, SwiftFailure
from ringstead.errors import UsageError

_CREDENTIAL_ID: Final = "OS_APPLICATION_CREDENTIAL_ID"
_CREDENTIAL_SECRET: Final = "OS_APPLICATION_CREDENTIAL_SECRET"


@dataclass(frozen=True)
class Session:
    """What a login gives."""

    token: str = field(repr=False)
    storage_url: str
    """The URL of the user's own account."""


@dataclass(frozen=True)
class Login:
    """The URL and the credentials for logging in."""

    url: str
    keystone: bool
    values: Mapping[str, str] = field(repr=False)

    def session(self, connections: Connections) -> Session:
        """Log in. Raises SwiftFailure."""
        if self.keystone:
            url = f"{self.url.removesuffix('/v3')}/v3/auth/tokens"
            body = json.dumps({"auth": self._request()}).encode()
            answer = connections.send("POST", url, {"Content-Type": "application/json"}, body)
        else:
            user, key = (self.values[name].encode(errors="surrogateescape") for name in ("ST_USER", "ST_KEY"))
            headers = {"X-Auth-User": user.decode("latin-1"), "X-Auth-Key": key.decode("latin-1")}
            answer = connections.send("GET", self.url, headers)
        document = answer.document()
        self._check(answer, connections.server)
        token = answer.headers.get("x-subject-token" if self.keystone else "x-auth-token")
        if not token:
            raise SwiftFailure(connections.server, LOGIN, f"{self.url} gives no token; is it the authentication URL?")
        found = self._endpoints(document) if self.keystone else {answer.headers.get("x-storage-url", "")}
        urls = {self.values["OS_STORAGE_URL"]} if self.values.get("OS_STORAGE_URL") else found
        if len(urls) != 1 or not min(urls).startswith(("http://", "https://")):
            message = f"{self.url} names no single object store; set OS_REGION_NAME, OS_INTERFACE or OS_STORAGE_URL"
            raise SwiftFailure(connections.server, LOGIN, message)
        return Session(token, min(urls).rstrip("/"))

    def _check(self, answer: Answer, server: str) -> None:
        status = answer.status
        if status in (401, 403):
            raise SwiftFailure(server, LOGIN, f"{self.url} refuses the user, the password or the project")
        if status >= 300:
            again = status in (429, 498) or status >= 500
            raise SwiftFailure(server, LOGIN, f"{self.url} answers with status {status}", again=again)

    def _request(self) -> dict[str, Any]:
        values = self.values
        if values.get(_CREDENTIAL_ID):
            credential = {"id": values[_CREDENTIAL_ID], "secret": values[_CREDENTIAL_SECRET]}
            return {"identity": {"methods": ["application_credential"], "application_credential": credential}}
        user = {**self._named("USER", values.get("OS_USERNAME")), "password": values["OS_PASSWORD"]}
        request: dict[str, Any] = {"identity": {"methods": ["password"], "password": {"user": user}}}
        project = values.get("OS_PROJECT_NAME") or values.get("OS_TENANT_NAME")
        if project or values.get("OS_PROJECT_ID"):
            request["scope"] = {"project": self._named("PROJECT", project)}
        return request

    def _named(self, kind: str, name: str | None) -> dict[str, Any]:
        """A user or project by its id, else by its name and domain."""
        values = self.values
        if values.get(f"OS_{kind}_ID"):
            return {"id": values[f"OS_{kind}_ID"]}
        if domain := values.get(f"OS_{kind}_DOMAIN_NAME"):
            return {"name": name, "domain": {"name": domain}}
        return {"name": name, "domain": {"id": values.get(f"OS_{kind}_DOMAIN_ID") or "default"}}

    def _endpoints(self, document: bytes) -> set[str]:
        """The object stores in a token's catalog that have the wanted region and interface."""
        interface = self.values.get("OS_INTERFACE") or self.values.get("OS_ENDPOINT_TYPE") or "public"
        region = self.values.get("OS_REGION_NAME")
        try:
            return {
                str(endpoint["url"])
                for service in json.loads(document)["token"]["catalog"]
                if service["type"] == "object-store"
                for endpoint in service["endpoints"]
                if endpoint["interface"] == interface.removesuffix("URL")
                and (not region or region in (endpoint.get("region"), endpoint.get("region_id")))
            }
        except (ValueError, KeyError, TypeError):
            return set()


def secret_name(values: Mapping[str, str]) -> str:
    """The variable with the secret of the login that these variables describe; empty if they describe none."""
    if values.get("ST_USER"):
        return "ST_KEY"
    if values.get(_CREDENTIAL_ID):
        return _CREDENTIAL_SECRET
    return "OS_PASSWORD" if values.get("OS_USERNAME") or values.get("OS_USER_ID") else ""


def login_of(values: Mapping[str, str], origin: str, url: str | None = None) -> Login:
    """The login that variables describe; `url` replaces their address. Raises UsageError."""
    secret = secret_name(values)
    if not secret:
        raise UsageError(
            f"{origin} sets neither ST_AUTH, ST_USER and ST_KEY, nor OS_AUTH_URL, OS_USERNAME and OS_PASSWORD"
        )
    keystone = secret != "ST_KEY"
    address = "OS_AUTH_URL" if keystone else "ST_AUTH"
    url = url or values.get(address)
    if not url or not values.get(secret):
        raise UsageError(f"{origin} does not set {secret if url else address}")
    if "@" in url + values.get("OS_STORAGE_URL", ""):
        raise UsageError(f"write the address without a user or password; the secret belongs in {secret}")
    try:
        url = check_endpoint(url)
    except ValueError as error:
        raise UsageError(f"{url!r} is not the address of a server: {error}") from error
    if keystone and url.endswith("/v2.0"):
        raise UsageError(f"{url} is Keystone v2; name its v3 address")
    return Login(url, keystone, values)
