"""Each customer has a cart. A cart that is left for a day is emptied."""

import os
from contextlib import asynccontextmanager
from datetime import timedelta

import uvicorn
from dapr.actor import Actor, ActorInterface, Remindable, actormethod
from dapr.ext.fastapi import DaprActor
from fastapi import FastAPI


class CartInterface(ActorInterface):
    @actormethod(name="Add")
    async def add(self, request: dict) -> list[str]: ...

    @actormethod(name="Items")
    async def items(self) -> list[str]: ...


class Cart(Actor, CartInterface, Remindable):
    """The cart of one customer. It takes one call at a time, so it needs no lock."""

    async def add(self, request: dict) -> list[str]:
        """Adds an item. Each item sets the reminder again."""
        items = [*await self.items(), request["item"]]
        await self.register_reminder("expire", b"", due_time=timedelta(days=1))
        await self._state_manager.set_state("items", items)
        return items

    async def items(self) -> list[str]:
        found, items = await self._state_manager.try_get_state("items")
        return items if found else []

    async def receive_reminder(self, name, state, due_time, period, ttl=None):
        await self._state_manager.set_state("items", [])


@asynccontextmanager
async def lifespan(app: FastAPI):
    await DaprActor(app).register_actor(Cart)
    yield


app = FastAPI(lifespan=lifespan)

if __name__ == "__main__":
    uvicorn.run(app, port=int(os.environ.get("APP_PORT", 8080)), log_level="warning")
