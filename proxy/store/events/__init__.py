"""Event notifications: which changes of a bucket are queued, and for which targets."""
