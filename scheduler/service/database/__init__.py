"""Handles requests about managed databases."""
