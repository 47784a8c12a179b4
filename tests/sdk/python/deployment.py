"""A worker in one of three versions: `deployment.py old|new|changed`. `suites/sdk/workflows/deployments.rs` describes them."""

import sys
import threading

import dapr.ext.workflow as wf

version = sys.argv[1]
runtime = wf.WorkflowRuntime()


@runtime.activity
def pay(ctx):
    return 'paid'


def sms(ctx):
    return 'sent'


@runtime.workflow(name='Call')
def call(ctx, activity):
    return (yield ctx.call_activity(activity))


@runtime.workflow(name='Order')
def order(ctx):
    if version != 'changed':
        yield ctx.call_activity(pay)
    ctx.set_custom_status('waiting')
    return (yield ctx.wait_for_external_event('first')) + (yield ctx.wait_for_external_event('second'))


@runtime.workflow(name='Parent')
def parent(ctx):
    try:
        yield ctx.call_child_workflow('Missing')
    except wf.TaskFailedError:
        ctx.set_custom_status('waiting')
        yield ctx.wait_for_external_event('first')
        raise


def refund(ctx):
    return (yield ctx.wait_for_external_event('first'))


if version == 'new':
    runtime.register_activity(sms)
    runtime.register_workflow(refund, name='Refund')

runtime.start()
threading.Event().wait()
