"""Usage by project: the report, and its routes."""
