"""The host's part of `pool check`."""
