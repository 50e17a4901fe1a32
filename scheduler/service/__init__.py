"""The handlers that carry out `scheduler.requests`, and the one way to reach them (`service.py`)."""
