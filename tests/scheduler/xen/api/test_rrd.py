"""Answers of `/rrd_updates`, written as xapi's source has them."""

from __future__ import annotations

import pytest

from scheduler.drivers.metrics import Load
from scheduler.xen.api.rrd import read_updates


def answer(columns: dict[str, tuple[object, object]]) -> bytes:
    legend = "".join(f"<entry>AVERAGE:{name}</entry>" for name in columns)
    rows = "".join(
        f"<row><t>{time}</t>{''.join(f'<v>{values[index]}</v>' for values in columns.values())}</row>"
        for index, time in enumerate((1005, 1000))
    )
    meta = f"<start>1000</start><step>5</step><end>1005</end><legend>{legend}</legend>"
    return f'<?xml version="1.0" encoding="UTF-8"?>\n<xport><meta>{meta}</meta><data>{rows}</data></xport>'.encode()


def test_a_host_is_summed_without_counting_anything_twice() -> None:
    """Sums of xapi's own, bonds, latencies and other units are passed over."""
    counted = {"cpu0": 0.5, "cpu1": 0.25, "memory_total_kib": 8, "memory_free_kib": 2, "read_0123abcd": 10}
    counted |= {"read_4567abcd": 1, "write_0123abcd": 20, "pif_eth0_rx": 1, "pif_eth1_rx": 2, "pif_eth0_tx": 4}
    others = ("cpu_avg", "cpu0-C1", "pif_aggr_rx", "pif_bond0_rx", "pif_lo_rx", "pif_eth0_rx_errors")
    others += ("read_latency_0123abcd", "io_throughput_read_0123abcd")
    columns = {f"host:h:{name}": (value, value) for name, value in (counted | dict.fromkeys(others, 99)).items()}
    updates = read_updates(answer(columns))
    assert (updates.end_s, updates.sample.span_s) == (1005, 10)
    assert updates.sample.host == Load(0.75, 6 * 1024, 11, 20, 3, 4)


def test_what_a_vm_lacks_is_unknown_and_not_zero() -> None:
    """NaN is left out of the average, and free memory is in KiB."""
    columns = {
        "vm:a:cpu0": (0.5, "NaN"),
        "vm:a:cpu_usage": (1, 1),
        "vm:a:memory": (8192, 8192),
        "vm:a:memory_internal_free": (1, 3),
        "vm:a:vbd_xvda_read": (10, 30),
        "vm:a:vbd_xvda_iops_read": (99, 99),
        "vm:a:vbd_xvda_io_throughput_read": (99, 99),
        "vm:a:vbd_xvda_write": ("NaN", "Infinity"),
        "vm:a:vif_0_tx": (2, 2),
        "vm:b:memory": (4096, 4096),
    }
    assert read_updates(answer(columns)).sample.vms == {"a": Load(0.5, 6144, 20, None, None, 2), "b": Load(None, 4096)}


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"<html/>",
        b'<!DOCTYPE x [<!ENTITY a "b">]><xport>&a;</xport>',
        answer({"vm:a:cpu0": ("much", 1)}),
        answer({"cpu0": (1, 1)}),
        answer({"vm:a:cpu0": (1, 1)}).replace(b"<v>1</v>", b"", 1),
    ],
)
def test_nonsense_is_a_value_error(body: bytes) -> None:
    """The driver turns that into a refusal."""
    with pytest.raises(ValueError, match=r"."):
        read_updates(body)
