"""Load balancers: their configuration, its rules, the plan that follows from it, and their status."""
