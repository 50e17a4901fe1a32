"""All that the guest's daemon knows about PostgreSQL and pgBackRest."""
