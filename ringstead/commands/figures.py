"""Sizes, ages and rates for commands. They are defined in `ringstead.settings.figures`, since the console shows them too."""

from ringstead.settings.figures import BYTES_RATE, age_text, parse_expiry, parse_rate, rate_text
from ringstead.settings.sizes import size_text

__all__ = ["BYTES_RATE", "age_text", "parse_expiry", "parse_rate", "rate_text", "size_text"]
