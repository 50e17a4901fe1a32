"""The clients of Ironic's API, with fake and with emulated machines: `python -m tests.ironic`."""
