"""Rates from the counts of workers."""

from __future__ import annotations

from proxy.monitoring.metrics import Metrics
from proxy.monitoring.request_rates import Rates, RequestRates


def test_rates_add_up_and_survive_a_restart():
    """Workers are summed, health checks left out, and counts that begin anew give no negative rate."""
    now_s = 0.0
    rates, workers = RequestRates(), [Metrics(name, clock=lambda: now_s) for name in "ab"]
    rates.observe([worker.snapshot() for worker in workers], now_s)
    workers[0].record("PUT", b"/bucket/key", 200, 100, 0, 0.1, "")
    workers[1].record("GET", b"/bucket/key", 503, 0, 10, 0.1, "")
    workers[1].record("GET", b"/healthcheck", 200, 0, 2, 0.1, "")
    now_s = 2.0
    rates.observe([worker.snapshot() for worker in workers], now_s)
    now_s = 4.0
    rates.observe([Metrics("a", clock=lambda: now_s).snapshot()], now_s)
    assert list(rates.samples) == [Rates(0), Rates(2, 1, 0.5, 50, 5), Rates(4)]
