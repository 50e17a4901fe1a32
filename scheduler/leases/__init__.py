"""Which controller does a piece of work, and what happens to work that controllers die of."""
