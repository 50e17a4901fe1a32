"""Replication of buckets to other S3 servers. docs/decisions/sites-keep-a-ledger.md has the design."""
