"""A shop: each customer has a cart, and the warehouse ships the orders."""

import json
import os
from contextlib import asynccontextmanager
from datetime import timedelta

import uvicorn
from dapr.actor import Actor, ActorInterface, Remindable, actormethod
from dapr.aio.clients import DaprClient
from dapr.ext.fastapi import DaprActor, DaprApp
from dapr.ext.workflow import DaprWorkflowClient, WorkflowRuntime, when_any
from fastapi import FastAPI


class CartInterface(ActorInterface):
    @actormethod(name="Add")
    async def add(self, request: dict) -> list[str]: ...

    @actormethod(name="Checkout")
    async def checkout(self) -> dict: ...


class Cart(Actor, CartInterface, Remindable):
    """The cart of one customer. It takes one call at a time, so it needs no lock."""

    async def add(self, request: dict) -> list[str]:
        """Adds an item. Each item sets the reminder again."""
        item = request.get("item")
        if not item or not isinstance(item, str):
            raise ValueError("the request names no item")
        items = [*await self._items(), item]
        await self.register_reminder("forgotten", b"", due_time=timedelta(seconds=5), period=timedelta(days=1))
        await self._state_manager.set_state("items", items)
        return items

    async def checkout(self) -> dict:
        """Publishes the order, and empties the cart."""
        number = await self._state_manager.get_or_add_state("orders", 0) + 1
        order = {"id": f"{self.id}-{number}", "customer": self.id.id, "items": await self._items()}
        if order["items"]:
            async with DaprClient() as client:
                await client.publish_event("pubsub", "orders", json.dumps(order), data_content_type="application/json")
            await self.unregister_reminder("forgotten")
            await self._state_manager.set_state("items", [])
            await self._state_manager.set_state("orders", number)
        return order

    async def receive_reminder(self, name, state, due_time, period, ttl=None):
        print(f"reminder: {self.id} has left {', '.join(await self._items())} in the cart", flush=True)

    async def _items(self) -> list[str]:
        found, items = await self._state_manager.try_get_state("items")
        return items if found else []


worker = WorkflowRuntime()
workflows = DaprWorkflowClient()


@worker.workflow
def fulfil(ctx, order: dict):
    """Reserves the items, and waits a day for the payment."""
    goods = f"{', '.join(order['items'])} for {order['customer']}"
    yield ctx.call_activity(warehouse, input=f"reserving {goods}")
    paid = ctx.wait_for_external_event("paid")
    first = yield when_any([paid, ctx.create_timer(timedelta(days=1))])
    yield ctx.call_activity(warehouse, input=f"shipping {goods}" if first is paid else f"releasing {goods}")


@worker.activity
def warehouse(ctx, job: str):
    print(f"warehouse: {job}", flush=True)


@asynccontextmanager
async def lifespan(app: FastAPI):
    await DaprActor(app).register_actor(Cart)
    worker.start()
    yield
    worker.shutdown()


app = FastAPI(lifespan=lifespan)
events = DaprApp(app)


@events.subscribe("pubsub", "orders")
def accept(event: dict):
    """Starts one workflow for each order, although an event may arrive twice."""
    order = event["data"]
    if workflows.get_workflow_state(order["id"]) is None:
        workflows.schedule_new_workflow(fulfil, input=order, instance_id=order["id"])


uvicorn.run(app, port=int(os.environ["APP_PORT"]), log_level="warning")
