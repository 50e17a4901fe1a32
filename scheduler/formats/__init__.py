"""Formats that the scheduler shares with other programs. These modules import nothing else of the scheduler."""
