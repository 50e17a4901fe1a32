"""The types named `OS::Heat::*`. They exist in their stack alone."""
