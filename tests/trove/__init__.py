"""The clients of Trove's API against real guests: `python -m tests.trove`."""
