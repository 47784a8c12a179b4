"""A worker with six threads, whose activities take a second. It prints `begun: NAME` for each run of one."""

import os
import sys
import threading
import time

import dapr.ext.workflow as wf

runtime = wf.WorkflowRuntime(maximum_thread_pool_workers=6)


@runtime.activity
def pack(ctx, name):
    # One write, so that the lines of the threads do not mix.
    os.write(sys.stdout.fileno(), f'begun: {name}\n'.encode())
    time.sleep(1)


@runtime.workflow
def fan_out(ctx, count):
    yield wf.when_all([ctx.call_activity(pack, input=f'{ctx.instance_id} {number}') for number in range(count)])
    return count


runtime.start()
threading.Event().wait()
