"""The pages of managed databases."""
