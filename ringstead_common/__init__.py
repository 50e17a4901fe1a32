"""Small tools that every package may use. They know nothing about the product.

They need only the standard library, except `trio_waiting.py`.
"""
