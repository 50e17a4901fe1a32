"""Small tools that every package may use. They know nothing about the product.

They need only the standard library, except that those for the event loop need trio.
"""
