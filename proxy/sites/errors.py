"""What can go wrong between two sites. Messages hold no address and no key, so a bucket's owner may see them."""

from __future__ import annotations


class SiteError(Exception):
    """The caller asks for something that can't be set up or copied. The message says what to do."""


class NotPermitted(SiteError):
    """The caller may not use this remote or this target."""


class RemoteError(SiteError):
    """The other server has refused a request, or has not answered it (status 0).

    `advice` says what to do, and ends the message.
    """

    def __init__(self, message: str, status: int = 0, code: str = "", *, advice: str = "") -> None:
        super().__init__(f"{message}; {advice}" if advice else message)
        self.advice = advice
        self.status = status
        self.code = code

    @property
    def transient(self) -> bool:
        """Whether the same request may succeed in a moment."""
        racing = self.code in ("ConditionalRequestConflict", "OperationAborted", "RequestTimeout")
        return racing or self.status in (0, 408, 412, 429, 500, 502, 503, 504)


class TargetMissing(SiteError):
    """The remote has no such bucket."""
