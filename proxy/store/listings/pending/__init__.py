"""Small writes in one round: docs/decisions/one-round-for-small-writes.md."""
