"""Encryption of objects at rest, below both dialects: see docs/decisions/encryption-in-the-proxy.md."""
