"""Uses a host through the node, step by step; the first step that is not as expected ends it with an error."""

import asyncio
import json
import sys
import time

from dapr.actor import ActorProxy
from dapr.actor.id import ActorId
from dapr.aio.clients import DaprClient
from dapr.clients.exceptions import DaprInternalError
from dapr.clients.grpc._request import TransactionalStateOperation, TransactionOperationType
from dapr.clients.grpc.dapr_actor_grpc_client import DaprActorGrpcClient
from dapr.serializers import DefaultJSONSerializer
from grpc.aio import AioRpcError
from hobbit import HobbitInterface

# The app and its package; the name of the node that this client uses, and the client's protocol.
APP, HOST, CALLER, PROTOCOL = sys.argv[1:]


def same(seen, expected, what):
    if seen != expected:
        raise SystemExit(f'{what}: {seen!r} instead of {expected!r}')
    print(f'ok: {what}')


def hobbit(name, interface=HobbitInterface):
    if PROTOCOL == 'grpc':
        return ActorProxy(DaprActorGrpcClient(), 'Hobbit', ActorId(name), interface, DefaultJSONSerializer())
    return ActorProxy.create('Hobbit', ActorId(name), interface)


async def events(dapr):
    return (await dapr.invoke_method(APP, 'events', b'', http_verb='GET')).json()


async def until(probe, within, what):
    begun = time.monotonic()
    while not await probe():
        if time.monotonic() - begun > within:
            raise SystemExit(f'not within {within} s: {what}')
        await asyncio.sleep(0.1)
    print(f'ok: {what}')


async def general_state(dapr):
    store = 'statestore'
    await dapr.save_state(store, 'bag', json.dumps({'apples': 1}))
    first = await dapr.get_state(store, 'bag')
    same(first.json(), {'apples': 1}, 'a saved value')
    await dapr.save_state(store, 'bag', json.dumps({'apples': 2}), etag=first.etag)
    try:
        await dapr.save_state(store, 'bag', json.dumps({'apples': 3}), etag=first.etag)
        raise SystemExit('an old etag was taken')
    except DaprInternalError as error:
        same('possible etag mismatch' in str(error), True, 'an old etag is refused')
    moved = [
        TransactionalStateOperation('bag', operation_type=TransactionOperationType.delete),
        TransactionalStateOperation('table', 'apples'),
    ]
    await dapr.execute_state_transaction(store, moved)
    found = await dapr.get_bulk_state(store, ['bag', 'table'])
    same([(item.key, item.data) for item in found.items], [('bag', b''), ('table', b'apples')], 'a transaction')
    await dapr.delete_state(store, 'table')
    same((await dapr.get_state(store, 'table')).data, b'', 'a deleted key')


async def visit():
    """Hosts written with other packages have fewer methods, and one knows them by other names."""
    frodo = hobbit('frodo', None)

    async def ask(method, *arguments):
        name = method.capitalize() if HOST == 'go' else method
        return json.loads(await frodo.invoke_method(name, json.dumps(arguments).encode()))

    same(await ask('eat', 'ants'), {'meals': ['ants']}, 'a method with a result')
    same(await ask('eat', 'cake'), {'meals': ['ants', 'cake']}, 'state from call to call')
    same(await ask('eaten'), {'meals': ['ants', 'cake']}, 'a method without arguments')


async def main():
    async with DaprClient() as dapr:

        async def seen(event, times):
            return (await events(dapr)).count(event) >= times

        answer = await dapr.invoke_method(
            APP, 'greet', json.dumps({'name': 'sam'}), 'application/json', http_verb='POST', http_querystring=(('a', '1'),)
        )
        same(answer.json(), {'greeting': 'hello sam', 'caller': CALLER, 'query': 'a=1'}, 'service invocation')

        await general_state(dapr)

        await dapr.set_metadata('mood', 'fine')
        metadata = await dapr.get_metadata()
        same((metadata.application_id, metadata.extended_metadata.get('mood')), (CALLER, 'fine'), 'metadata')

        if HOST in ('go', 'java', 'rust'):
            await visit()
            print('the client is content')
            return

        frodo, sam = hobbit('frodo'), hobbit('sam')
        ants = {'dish': 'ants', 'n': 1}
        same(await frodo.eat([ants]), {'meals': [ants]}, 'a method with a result')
        same(await frodo.eat(['cake']), {'meals': [ants, 'cake']}, 'state from call to call')
        same(await sam.eaten(), {'meals': None}, 'state of another actor')
        for name in ['a b', 'a+b', 'c++', '+491']:
            same(await hobbit(name).eat([name]), {'meals': [name]}, f'state of the actor {name}')
        same(await frodo.add([20, 22]), {'sum': 42}, 'a method with two arguments')
        raw = await hobbit('frodo', None).invoke_method('eaten')
        same(json.loads(raw), {'meals': [ants, 'cake']}, 'a call without an interface')

        async def forgotten():
            return await frodo.recall(['ring']) == {'value': None}

        await frodo.remember(['ring', 'here', 2])
        await frodo.remember(['shire', 'green', 600])
        same(await frodo.recall(['ring']), {'value': 'here'}, 'state with TTL before its end')
        await until(forgotten, 10, 'state with TTL ends')
        same(await frodo.recall(['shire']), {'value': 'green'}, 'state with a longer TTL')
        await frodo.forget(['shire'])
        same(await frodo.recall(['shire']), {'value': None}, 'removed state')

        await frodo.startReminder()
        await until(lambda: seen('reminder frodo second', 2), 15, 'two firings of a reminder')
        await frodo.stopReminder()
        await frodo.startTimer()
        await until(lambda: seen('timer frodo tock', 2), 15, 'two ticks of a timer')
        await frodo.stopTimer()

        if HOST in ('python', 'stream'):
            # The JavaScript package does not forward the id of a call chain.
            same(await frodo.comeBack([5]), {'way': ['there'] * 5 + ['home']}, 'a call chain that comes back to its actor')

        try:
            answer = await hobbit('gollum').fail()
            # Over a stream, the package returns errors as normal answers.
            if HOST != 'stream':
                raise SystemExit('a method that raises succeeded')
            same('second breakfast is refused' in str(answer), True, 'an error in a method')
        except (DaprInternalError, AioRpcError) as error:
            # The JavaScript package answers without the text.
            same(HOST == 'js' or 'second breakfast is refused' in str(error), True, 'an error in a method')

        if CALLER == APP:
            active = (await dapr.get_metadata()).active_actors_count
            same(active.get('Hobbit', 0) >= 1, True, 'metadata counts active actors')
        for name in ['frodo', 'sam']:
            await until(lambda: seen(f'deactivate {name}', 1), 20, f'{name} is deactivated when idle')
        same(await frodo.eaten(), {'meals': [ants, 'cake']}, 'state after deactivation')
        same(await seen('activate frodo', 2), True, 'the actor was activated again')
    print('the client is content')


asyncio.run(main())
