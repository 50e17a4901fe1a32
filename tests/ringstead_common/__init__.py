"""Tests of the small shared tools."""
