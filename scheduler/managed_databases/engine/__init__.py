"""Makes each instance agree with its record; see docs/decisions/databases-converge.md."""
