"""What the cloud can be asked for: plain types that commands, APIs and the controller share. See `base.py`."""
