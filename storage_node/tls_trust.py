"""The former place of `ringstead_common.tls.client_context`."""

from ringstead_common.tls import client_context

__all__ = ["client_context"]
