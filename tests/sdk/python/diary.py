"""A host whose handlers can stall between their read and their write. FROM_PAGE has a module of a help page, or nothing."""

import asyncio
import os
from contextlib import asynccontextmanager

from dapr.actor import Actor, ActorInterface, actormethod
from dapr.ext.fastapi import DaprActor
from fastapi import FastAPI

STALLED = []
RELEASED = asyncio.Event()


class DiaryInterface(ActorInterface):
    @actormethod(name='note')
    async def note(self, arguments: object) -> object: ...

    @actormethod(name='add')
    async def add(self) -> int: ...


class Hobbit(Actor, DiaryInterface):
    async def _on_activate(self):
        if self.id.id == 'broken':
            raise ValueError('this actor cannot be activated')
    async def note(self, arguments):
        [entry] = arguments
        _, notes = await self._state_manager.try_get_state('notes')
        notes = (notes or []) + [entry]
        if entry == 'fail':
            await self._state_manager.set_state('notes', notes)
            raise ValueError('this entry is not allowed')
        handler = {'is': 'waiting'}
        if entry == 'slow':
            STALLED.append(handler)
            await RELEASED.wait()
        try:
            await self._state_manager.set_state('notes', notes)
            await self._state_manager.save_state()
        except Exception as error:
            handler['is'] = f'refused: {error}'
            raise
        handler['is'] = 'saved'
        return {'notes': notes}

    async def add(self):
        _, count = await self._state_manager.try_get_state('count')
        count = (count or 0) + 1
        await self._state_manager.set_state('count', count)
        return count


@asynccontextmanager
async def lifespan(_app):
    await actors.register_actor(Hobbit, actor_client=client)
    yield


app = FastAPI(lifespan=lifespan)
actors = DaprActor(app)
from_page = {}
exec(os.environ['FROM_PAGE'], from_page)
client = from_page['pass_turn_context'](app) if 'pass_turn_context' in from_page else None


@app.get('/stalled')
async def stalled():
    return [handler['is'] for handler in STALLED]


@app.post('/release')
async def release():
    RELEASED.set()
