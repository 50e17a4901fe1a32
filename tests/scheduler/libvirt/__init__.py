"""Tests of the libvirt driver and its agent."""
