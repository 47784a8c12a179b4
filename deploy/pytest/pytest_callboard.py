"""The pytest fixture `callboard`: a temporary cluster with your app, whose clock a test can move.

The wheel of Callboard installs this file as a plugin. Without the wheel, it works as a project's conftest.py.
`callboard help testing` has the guide.
"""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import urllib.error
import urllib.request
import warnings
from contextlib import contextmanager
from datetime import timedelta
from urllib.parse import quote

import pytest

# In seconds. The node answers sooner, except while the app waits at a breakpoint.
REQUEST_TIMEOUT = 600

# The settings of the Dapr SDK that name its node. The SDK prefers the endpoints to the ports.
SDK_ENDPOINTS = ("DAPR_HTTP_ENDPOINT", "DAPR_GRPC_ENDPOINT")
SDK_PORTS = ("DAPR_HTTP_PORT", "DAPR_GRPC_PORT")


class CallboardError(Exception):
    """A response whose status is not a success."""

    def __init__(self, request, status, body):
        super().__init__(f"{request}: {status} {body}")
        self.status = status
        self.body = body


class Callboard:
    """A client of the node of the first app. Bodies are JSON; an empty response is None."""

    def __init__(self, variables):
        self.app_id = variables["APP_ID"]
        self.url = f"http://127.0.0.1:{variables['DAPR_HTTP_PORT']}"
        ingress_port = variables.get("CALLBOARD_INGRESS_PORT")
        self.ingress_url = f"http://127.0.0.1:{ingress_port}" if ingress_port else None
        self._operator_token = variables.get("CALLBOARD_OPERATOR_TOKEN")
        # No proxy of the environment reaches this machine's loopback address.
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call(self, actor_type, actor_id, method, data=None):
        """Calls a method of an actor, and returns its result."""
        return self.request("POST", _path("/v1.0/actors", actor_type, actor_id, "method", method), data)

    def state(self, actor_type, actor_id, key):
        """Returns a value of an actor's state, or None if there is none."""
        return self.request("GET", _path("/v1.0/actors", actor_type, actor_id, "state", key))

    def invoke(self, app_id, method, data=None):
        """Sends a POST to a method of an app, and returns its result."""
        return self.request("POST", f"{_path('/v1.0/invoke', app_id)}/method/{method}", data)

    def publish(self, topic, data, pubsub="pubsub"):
        """Publishes an event. `advance()` waits until its subscribers have handled it."""
        self.request("POST", _path("/v1.0/publish", pubsub, topic), data)

    def advance(self, by=timedelta(), *, wait=5, **units):
        """Moves the clock forward, and returns when all that fell due has run.

        The distance is a timedelta, or its arguments: `advance(hours=24)`. Work that makes no progress for `wait`
        seconds is passed over with a warning. With `wait=0` the clock jumps, and nothing is waited for.
        """
        micros = (by + timedelta(**units)) // timedelta(microseconds=1)
        response = self.request("POST", f"/cluster/v1/clock/advance?by={micros}us&wait={wait}")
        if response["unfinished"]:
            warnings.warn(f"the clock did not wait for: {'; '.join(response['unfinished'])}", stacklevel=2)

    def request(self, method, path, data=None):
        """Sends any request to the node. Raises CallboardError unless it succeeds."""
        __tracebackhide__ = True
        request = urllib.request.Request(self.url + path, method=method)
        if data is not None:
            request.data = json.dumps(data).encode()
            request.add_header("Content-Type", "application/json")
        if self._operator_token and path.startswith("/cluster/"):
            request.add_header("Authorization", f"Bearer {self._operator_token}")
        elif token := os.environ.get("DAPR_API_TOKEN"):
            request.add_header("dapr-api-token", token)

        try:
            with self._opener.open(request, timeout=REQUEST_TIMEOUT) as response:
                return _decode(response.read())
        except urllib.error.HTTPError as error:
            raise CallboardError(f"{method} {path}", error.code, _decode(error.read())) from None


def pytest_addoption(parser):
    parser.addini("callboard_args", "further arguments of `callboard test`", type="args", default=[])
    parser.addini("callboard_scope", "how long a cluster lives: function, class, module or session", default="function")


def _scope(fixture_name, config):
    return config.getini("callboard_scope")


@pytest.fixture(scope=_scope)
def callboard(pytestconfig):
    """An empty cluster with the apps of dapr.yaml. Under `callboard test`, it is the cluster of that command."""
    with _cluster(pytestconfig) as variables, pytest.MonkeyPatch.context() as patch:
        _point_sdk_at(variables, patch)
        yield Callboard(variables)


@contextmanager
def _cluster(config):
    """Runs a cluster, and yields the environment variables that lead to it."""
    if os.environ.get("CALLBOARD_TEST_DIR"):
        yield dict(os.environ)
        return

    # The apps get the Python of the tests, even if its virtual environment is not activated.
    path = os.pathsep.join([sysconfig.get_path("scripts"), os.environ.get("PATH", os.defpath)])
    program = shutil.which("callboard", path=path)
    if program is None:
        pytest.fail("callboard is not on the PATH", pytrace=False)

    # The cluster ends with its standard input: at the end of this block, or when pytest is killed.
    with subprocess.Popen(
        [program, "test", "--serve", *config.getini("callboard_args")],
        cwd=config.rootpath,
        env={**os.environ, "PATH": path},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        line = process.stdout.readline()
        if not line:
            pytest.fail("the cluster has not started: see the captured stderr", pytrace=False)
        yield json.loads(line)

    if process.returncode != 0:
        pytest.fail("an app has failed during the test: see the captured stderr", pytrace=False)


def _point_sdk_at(variables, patch):
    """Makes new clients of the Dapr SDK, and child processes, use the cluster."""
    for name, value in variables.items():
        patch.setenv(name, value)
    for name in SDK_ENDPOINTS:
        patch.delenv(name, raising=False)

    # The SDK reads its variables only once, when it is imported.
    if conf := sys.modules.get("dapr.conf"):
        for name in SDK_PORTS:
            patch.setattr(conf.settings, name, variables[name])
        for name in SDK_ENDPOINTS:
            patch.setattr(conf.settings, name, None)


def _path(prefix, *segments):
    return "/".join([prefix, *(quote(str(segment), safe="") for segment in segments)])


def _decode(body):
    try:
        return json.loads(body) if body else None
    except ValueError:
        return body.decode(errors="replace")
