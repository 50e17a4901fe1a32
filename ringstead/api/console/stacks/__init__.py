"""The pages of stacks: their graphs, events and outputs, and changes that show their plan first."""
