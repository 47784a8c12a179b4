"""Tests of the pytest fixture. They run in a project of `callboard new`."""

import asyncio

import pytest
from dapr.actor import ActorId, ActorProxy
from dapr.clients import DaprClient


@pytest.mark.parametrize("item", ["tea", "milk"])
def test_the_sdk_reaches_an_empty_cluster_in_each_test(callboard, item):
    async def add():
        await ActorProxy.create("Cart", ActorId("alice")).invoke_method("Add", b'{"item":"%s"}' % item.encode())

    asyncio.run(add())
    assert callboard.state("Cart", "alice", "items") == [item]

    with DaprClient() as client:
        assert client.get_state("statestore", "last").data == b""
        client.save_state("statestore", "last", item)


def test_a_failed_request_raises(callboard):
    with pytest.raises(Exception, match="POST /v1.0/invoke/shop/method/missing: 404") as error:
        callboard.invoke("shop", "missing")
    assert error.value.status == 404


def test_unfinished_work_is_a_warning(callboard):
    callboard.publish("orders", {"id": 1})
    callboard.request("POST", "/v1.0/workflows/dapr/unknown/start?instanceID=stuck")

    with pytest.warns(UserWarning, match="workflow stuck"):
        callboard.advance(days=1, wait=1)
