"""The Database API (Trove)."""
