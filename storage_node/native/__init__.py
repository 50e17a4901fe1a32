"""Building and loading the C extensions. Each extension's source lies beside the module that uses it."""
