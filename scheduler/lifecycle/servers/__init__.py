"""Requests about servers, each validated and recorded in one transaction, and what their tasks share."""
