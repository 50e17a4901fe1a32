"""Signing in and out, and second factors."""
