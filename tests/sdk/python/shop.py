"""The shop of the rehearsal: `shop.py app` hosts its actors and subscribers, and `shop.py worker` runs its workflows.
`shop.py new-worker` is the next version of the worker.

It has default settings, repeats no call and recognises no repetition. So each call that runs twice shows in its books.
"""

import asyncio
import json
import os
import signal
import sys
import time
from contextlib import asynccontextmanager
from datetime import timedelta

import dapr.ext.workflow as wf
import uvicorn
from dapr.actor import Actor, ActorId, ActorInterface, ActorProxy, Remindable, actormethod
from dapr.aio.clients import DaprClient
from dapr.ext.fastapi import DaprActor, DaprApp
from fastapi import Body, FastAPI


class Books(Actor):
    async def add(self, key: str, amount: int = 1) -> None:
        total = await self._state_manager.get_or_add_state(key, 0)
        await self._state_manager.set_state(key, total + amount)


class AccountInterface(ActorInterface):
    @actormethod(name='pay')
    async def pay(self, amount: int) -> None: ...


class Account(Books, AccountInterface):
    async def pay(self, amount: int) -> None:
        await self.add('total', amount)


class LedgerInterface(ActorInterface):
    @actormethod(name='book')
    async def book(self, event: dict) -> None: ...


class Ledger(Books, LedgerInterface):
    async def book(self, event: dict) -> None:
        await self.add('total', event['data']['amount'])


class ShelfInterface(ActorInterface):
    @actormethod(name='look')
    async def look(self) -> None: ...


class Shelf(Books, ShelfInterface):
    async def look(self) -> None:
        await self.add('total')


class OrderInterface(ActorInterface):
    @actormethod(name='place')
    async def place(self, order: dict) -> None: ...

    @actormethod(name='mailed')
    async def mailed(self) -> None: ...


class Order(Books, OrderInterface, Remindable):
    async def place(self, order: dict) -> None:
        await self.add('begun')
        await self._state_manager.save_state()
        await self.register_reminder('ship', b'', timedelta(seconds=1), timedelta(0))

        # The bank takes its time, before and after the payment.
        await asyncio.sleep(order['seconds'] / 2)
        await ActorProxy.create('Account', ActorId(order['account']), AccountInterface).pay(order['amount'])
        await asyncio.sleep(order['seconds'] / 2)

        paid = json.dumps({**order, 'order': self.id.id})
        async with DaprClient() as dapr:
            for topic in ('payments', 'receipts'):
                await dapr.publish_event('pubsub', topic, paid, data_content_type='application/json')
        await self.add('placed')

    async def mailed(self) -> None:
        await self.add('mailed')

    async def receive_reminder(self, name, state, due_time, period, ttl=None) -> None:
        await self.add('shipped')


def serve():
    @asynccontextmanager
    async def lifespan(_app):
        for kind in (Account, Ledger, Order, Shelf):
            await actors.register_actor(kind)
        yield

    app = FastAPI(lifespan=lifespan)
    actors, topics = DaprActor(app), DaprApp(app)

    @topics.subscribe('pubsub', 'payments', {'actorType': 'Ledger', 'actorMethod': 'book', 'actorId': 'event.data.account'})
    def payments():
        raise RuntimeError('the event must go to the actor')

    @topics.subscribe('pubsub', 'receipts')
    async def receipts(event=Body()):
        await ActorProxy.create('Order', ActorId(event['data']['order']), OrderInterface).mailed()

    uvicorn.run(app, host='127.0.0.1', port=int(os.environ['APP_PORT']), log_level='warning')


def work(version):
    # Workflows run back to back, and take all the CPU that they get. In a cluster, the app's CPU request would protect it.
    os.nice(10)
    runtime = wf.WorkflowRuntime()

    @runtime.activity
    def count(_ctx, counted):
        return counted + 1

    def label(_ctx):
        pass

    @runtime.workflow
    def restock(ctx, steps):
        if version == 'new' and ctx.is_patched('labels'):
            yield ctx.call_activity(label)

        counted = 0
        for _ in range(steps):
            counted = yield ctx.call_activity(count, input=counted)
        return counted

    @runtime.workflow
    def stocktaking(ctx, children):
        return sum((yield wf.when_all([ctx.call_child_workflow(restock, input=1) for _ in range(children)])))

    def relabel(ctx, steps):
        for _ in range(steps):
            yield ctx.call_activity(label)
        return steps

    @runtime.activity
    def count_threads(_ctx):
        # The default of the package.
        return os.cpu_count() + 4

    @runtime.activity
    def pack(_ctx):
        os.write(sys.stdout.fileno(), b'packing a parcel\n')
        time.sleep(1)

    @runtime.workflow
    def shipping(ctx, seconds):
        """Packs as many parcels as one worker can in that time, and returns their number."""
        parcels = seconds * (yield ctx.call_activity(count_threads))
        yield wf.when_all([ctx.call_activity(pack) for _ in range(parcels)])
        return parcels

    if version == 'new':
        runtime.register_activity(label)
        runtime.register_workflow(relabel)

    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    runtime.start()
    signal.sigwait({signal.SIGTERM})
    runtime.shutdown()


if __name__ == '__main__':
    {'app': serve, 'worker': lambda: work('old'), 'new-worker': lambda: work('new')}[sys.argv[1]]()
