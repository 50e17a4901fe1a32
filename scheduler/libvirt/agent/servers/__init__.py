"""What the agent does with its VMs and their running guests."""
