"""A machine as a member of a cluster: joining, running its services, changing the membership."""
