"""The subset of YAQL that the function `yaql` evaluates."""
