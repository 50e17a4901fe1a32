"""`scheduler.drivers.networking.Networking` over XenAPI."""
