"""A container's settings as values, and the decisions that follow from them."""
