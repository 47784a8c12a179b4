"""Generates a client from the description that a node serves. With it, reads the status and drains another node.

The argument is the node's URL. The client goes into the current folder. The cluster has four storage nodes.
"""

import subprocess
import sys
import time
from pathlib import Path

API = sys.argv[1]

folder = Path.cwd()
# The hooks would only format the code.
(folder / "generator.yaml").write_text("post_hooks: []")
generator = [sys.executable, "-m", "openapi_python_client", "generate", f"--url={API}/cluster/v1/openapi.json"]
options = ["--meta=none", "--output-path=cluster_api", "--config=generator.yaml", "--fail-on-warning"]
subprocess.run(generator + options, check=True)
sys.path.insert(0, str(folder))

from cluster_api import Client
from cluster_api.api.cluster import drain_node, get_status, list_nodes
from cluster_api.models import DepartureAnswer, ErrorAnswerBody, ListedNodeState

client = Client(API, raise_on_unexpected_status=True)
status = get_status.sync(client=client)
assert (status.nodes.storage, status.nodes.up, status.may_fail) == (4, 4, 1), status

refusal = drain_node.sync(client=client, node="unknown")
assert isinstance(refusal, ErrorAnswerBody), refusal

node = next(node for node in list_nodes.sync(client=client).nodes if not node.this and node.holds > 0)
departure = drain_node.sync(client=client, node=node.id)
assert isinstance(departure, DepartureAnswer), departure
deadline = time.monotonic() + 120
while node.holds > 0 or node.state != ListedNodeState.LEAVING:
    assert time.monotonic() < deadline, node
    time.sleep(0.1)
    node = next(listed for listed in list_nodes.sync(client=client).nodes if listed.id == node.id)
