"""A worker with its client. Prints the output of each workflow, and then goes on as a worker."""

import itertools
import os
import threading
from datetime import timedelta

import dapr.ext.workflow as wf

runtime = wf.WorkflowRuntime()
attempts = itertools.count(1)


@runtime.activity
def double(ctx, number):
    return 2 * number


@runtime.activity
def flaky(ctx):
    attempt = next(attempts)
    if attempt < 3:
        raise RuntimeError('not yet')
    return attempt


@runtime.activity
def book(ctx, what):
    if what == 'boat':
        raise RuntimeError('sold out')
    return what


@runtime.activity
def cancel(ctx, what):
    return f'no {what}'


@runtime.workflow
def chain(ctx, number):
    for _ in range(3):
        number = yield ctx.call_activity(double, input=number)
    return number


@runtime.workflow
def fan_out(ctx, count):
    return sum((yield wf.when_all([ctx.call_activity(double, input=number + 1) for number in range(count)])))


@runtime.workflow
def timer(ctx, seconds):
    due = ctx.current_utc_datetime + timedelta(seconds=seconds)
    yield ctx.create_timer(due)
    return ctx.current_utc_datetime >= due


@runtime.workflow
def event(ctx):
    number = yield ctx.wait_for_external_event('number')
    return (yield ctx.call_activity(double, input=number))


@runtime.workflow
def parent(ctx, number):
    for _ in range(2):
        number = yield ctx.call_child_workflow(chain, input=number)
    return number


@runtime.workflow
def retry(ctx, most):
    policy = wf.RetryPolicy(first_retry_interval=timedelta(milliseconds=50), max_number_of_attempts=most)
    return (yield ctx.call_activity(flaky, retry_policy=policy))


@runtime.workflow
def compensation(ctx, second):
    first = yield ctx.call_activity(book, input='pony')
    try:
        return (yield ctx.call_activity(book, input=second))
    except wf.TaskFailedError as error:
        assert 'sold out' in str(error), error
        return (yield ctx.call_activity(cancel, input=first))


@runtime.workflow
def loop(ctx, number):
    if number > 10:
        return number
    ctx.continue_as_new((yield ctx.call_activity(double, input=number)))


def report(instance):
    state = client.wait_for_workflow_completion(instance, timeout_in_seconds=120)
    # One write, so that no log line of the worker's threads comes before the newline.
    os.write(1, f'output: {instance} {state.serialized_output}\n'.encode())


def run(instance, workflow, input):
    report(client.schedule_new_workflow(workflow, input=input, instance_id=instance))


runtime.start()
client = wf.DaprWorkflowClient()
run('chain', chain, 1)
run('fan-out', fan_out, 150)
run('timer', timer, 1)
run('parent', parent, 1)
run('retry', retry, 5)
run('compensation', compensation, 'boat')
run('loop', loop, 1)

for instance in ['event', 'terminated', 'after-stop', 'after-kill']:
    client.schedule_new_workflow(event, instance_id=instance)
# This worker would fail a workflow whose history has a resume without a suspend.
client.resume_workflow('event')
client.pause_workflow('event')
client.raise_workflow_event('event', 'number', data=21)
client.resume_workflow('event')
report('event')
client.terminate_workflow('terminated', output='enough')
report('terminated')
client.purge_workflow('terminated')

assert client.get_workflow_state('terminated') is None
assert {'chain', 'event', 'parent:0001'} <= set(client.iter_workflow_instance_ids(page_size=3))
assert len(client.get_workflow_history('chain')) == 12
rerun = client.rerun_workflow_from_event('chain', 2, input=10)
assert client.wait_for_workflow_completion(rerun, timeout_in_seconds=120).serialized_output == '40'

print('the client is content', flush=True)
threading.Event().wait()
