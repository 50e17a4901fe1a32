"""The tasks on machines: their kinds, and the actions of their stages."""
