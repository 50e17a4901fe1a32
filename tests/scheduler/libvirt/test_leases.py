"""dnsmasq's file of leases."""

from scheduler.libvirt.agent.servers.leases import parse_leases


def test_only_whole_ipv4_leases_count() -> None:
    """The last line may be cut short in the middle of its address, while dnsmasq writes."""
    text = (
        "0 02:AA:00:00:00:01 10.231.1.7 web *\nduid 00:01\n0 17 2001:db8::1 web 00:01\n0 02:aa:00:00:00:02 10.231.1.2"
    )
    assert parse_leases(text) == {"02:aa:00:00:00:01": "10.231.1.7"}
