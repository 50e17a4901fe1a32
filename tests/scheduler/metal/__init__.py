"""Tests of physical machines."""
