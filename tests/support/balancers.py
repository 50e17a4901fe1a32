"""Load balancers in a cloud of simulated pools, for tests of records and rights. No host runs them there."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
import trustme

from scheduler.drivers.fabric import BalancerStatus, FabricStatus
from scheduler.service.network import balancers


def allow_balancers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let any network have them."""
    monkeypatch.setattr(balancers, "_require_carried", lambda *_: trio.lowlevel.checkpoint())


def report(monkeypatch: pytest.MonkeyPatch, balancer_id: str, status: BalancerStatus, problem: str = "") -> None:
    """Have a host say that it runs the load balancer, and that it has this problem with it."""
    said = FabricStatus({}, {balancer_id: "host"}, {balancer_id: status})
    if problem:
        said = replace(said, problems={balancer_id: (problem,)}, reporters={problem: "h1"})
    monkeypatch.setattr(balancers, "fabric_status", lambda _: said)


def certificate_pem(*domains: str) -> bytes:
    """A private key and its certificate."""
    return trustme.CA().issue_cert(*domains or ("www.example.test",)).private_key_and_cert_chain_pem.bytes()
