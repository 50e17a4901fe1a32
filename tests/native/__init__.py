"""The C extensions, compared with the Python versions."""
