"""The kinds of storage that a host keeps disks on. `base.py` says what each of them does."""
