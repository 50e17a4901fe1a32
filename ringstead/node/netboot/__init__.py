"""The boot service: it gives the installer to machines, and carries their calls and downloads."""
