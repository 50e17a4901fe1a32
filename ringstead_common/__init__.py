"""Small tools that every package may use. They need only the standard library, and know nothing about the product."""
