"""The web console, at /console/. docs/decisions/pages-are-values.md explains its design."""
