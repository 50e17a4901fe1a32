"""Tests of `scheduler.bmc`."""
