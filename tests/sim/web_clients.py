"""Simulated clients that speak S3 and Swift."""

from __future__ import annotations

from collections.abc import Mapping

import trio

from proxy.identity.users import User
from tests.proxy.s3.client import Answer
from tests.sim.clients import Clients
from tests.sim.cluster import ACCOUNT, PROJECT, Proxy
from tests.sim.interruptions import Interruption
from tests.sim.web import Credentials, make_request, send, sign
from tests.sim.world import Violation


class WebClients(Clients):
    """Clients with a user of their own. A workload's `prepare` calls this class's first.

    `s3` and `swift` give the answer, whatever its status, or an exception as a value: Lost if the proxy died, BrokenOff if
    the body did. A slow copy or completion answers 200 and then an <Error>, as at AWS.
    """

    timeout_s = 120.0
    """With cold caches a request takes over twenty round trips, and a slow network makes each last up to four seconds."""
    user: User
    credentials: Credentials

    async def prepare(self) -> None:
        """Wait until the new devices count, and make the user."""
        while not all(machine.device and not machine.device.filling for machine in self._cluster.machines):
            await trio.sleep(0.5)
        await trio.sleep(self._cluster.shape.learn_s)
        proxy = self.first_proxy
        made = await proxy.call(lambda _: proxy.identity.add_user(PROJECT, "owner"))
        self.user, self.credentials = made.user, Credentials(made.access_key, made.secret_key)

    @property
    def first_proxy(self) -> Proxy:
        """For the time before the faults and after them."""
        return self._cluster.proxies[min(self._cluster.proxies)]

    async def s3(
        self,
        proxy: Proxy,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] = {},
        *,
        query: str = "",
        credentials: Credentials | None = None,
        anonymous: bool = False,
        interruption: Interruption | None = None,
        what: str = "",
    ) -> Answer | Exception:
        """One S3 request, by the workload's user unless told otherwise. `what` starts its line in the trace."""
        request = make_request(method, path, query, body, headers)
        if not anonymous:
            sign(request, body, credentials or self.credentials, proxy.store.now_us() / 1e6)
        what = f"{what or f'S3-{method}'} {request.target.decode()}"
        return await self.ask(what, proxy, lambda _: send(proxy.s3.handle, request), interruption)

    async def swift(
        self,
        proxy: Proxy,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] = {},
        *,
        query: str = "",
        token: str | None = None,
        account: str = ACCOUNT,
        interruption: Interruption | None = None,
        what: str = "",
    ) -> Answer | Exception:
        """One Swift request for `/container/object`, by default in the user's account. The token "" makes it anonymous."""
        if token is None:
            token, _ = proxy.identity.issue_token(self.user)
        sent = {"x-auth-token": token, **headers} if token else headers
        request = make_request(method, f"/v1/{account}{path}", query, body, sent)
        what = f"{what or f'Swift-{method}'} {path}{'?' if query else ''}{query}"
        return await self.ask(what, proxy, lambda _: send(proxy.swift.handle, request), interruption)


def succeeded(outcome: Answer | Exception) -> bool:
    """Whether a request was acknowledged."""
    return isinstance(outcome, Answer) and outcome.status < 300 and not outcome.body.endswith(b"</Error>")


def must(outcome: Answer | Exception) -> Answer:
    """The answer to a request that had no reason to fail. Raises Violation."""
    if not isinstance(outcome, Answer) or not succeeded(outcome):
        raise Violation(f"a request failed in a healthy cluster: {outcome!r}")
    return outcome
