"""`scheduler.networks.backend.Networking` over XenAPI."""
