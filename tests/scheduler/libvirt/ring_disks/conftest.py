import pytest

from scheduler.libvirt.ring_disks import scrubber, service, upkeep, writer


@pytest.fixture
def short_waits(monkeypatch):
    """Let the disk services in this process notice things sooner."""
    monkeypatch.setattr(upkeep, "EVERY_S", (0.05, 0.5))
    monkeypatch.setattr(upkeep, "LINGER_S", 0.2)
    monkeypatch.setattr(writer, "PROBE_S", 0.1)
    monkeypatch.setattr(scrubber, "AGAIN_S", 0.1)
    monkeypatch.setattr(service, "PEERS_STOP_S", 0.0)
