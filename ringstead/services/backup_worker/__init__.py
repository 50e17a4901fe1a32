"""The backup worker of the service `compute`. Only that service starts it."""
