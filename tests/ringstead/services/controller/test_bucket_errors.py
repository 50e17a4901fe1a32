"""How the store's errors reach a stack."""

import pytest

from proxy.store.model import StoreError
from ringstead.services.controller.buckets.client import refusals
from scheduler.errors import ErrorKind, ServiceError


def test_an_internal_error_is_not_the_requests_fault():
    """A stack takes an invalid name for a missing bucket, which has no data to protect."""
    with pytest.raises(ServiceError) as raised, refusals():
        raise StoreError("damaged")
    assert raised.value.kind is ErrorKind.UNAVAILABLE
