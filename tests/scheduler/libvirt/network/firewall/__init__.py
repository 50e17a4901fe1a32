"""Tests of the network agent."""
