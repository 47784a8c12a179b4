"""Runs schemathesis on each operation that a node describes. No answer may be 500, or outside the description.

Random names would only get 404. So each operation first gets a request about data that exists, which must succeed, and
half of the generated requests keep its names.
"""

import json
import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import hypothesis
import requests
import schemathesis
from schemathesis.specs.openapi import checks

API, INGRESS_PORT, APP_TOKEN, TOKEN_FILE = sys.argv[1:]
SEED = 1
# For each operation: this many valid requests, and as many that are not valid.
EXAMPLES = 15
CHECKS = [checks.status_code_conformance, checks.content_type_conformance, checks.response_schema_conformance]

# The node keeps what these read only for a short time.
FIRST = ["ReadBackupChanges", "ListCalls", "GetTrace"]
# These remove data, hold it, or end the node. They come behind all others, in this order.
LAST = """SendBackLetters SeekConsumerGroup TerminateWorkflow PurgeWorkflow ChangeWorkflows
    RedeliverParked DiscardParked PurgeTopic RemoveConsumerGroup DeleteReminders DeleteActorValue DeleteActor
    DeleteSetting DeleteKieValue ShareName MoveName FreeName RaiseRevisions BeginRestore RestoreRegistryRows
    RecordRestoreProgress CompleteRestore AbandonRestore SplitPartitions
    RecoverCluster RemoveNode DrainNode LeaveCluster""".split()
# These need not succeed: they need binary rows, other nodes, mTLS, accounts, a worker, an idle group, a past event
# or a test cluster.
MAY_REFUSE = """ImportActor ImportActors RestoreRegistryRows RecoverCluster RemoveNode DrainNode LeaveCluster RotateKeys
    CreateEnrolmentToken RevokeProofs SetRootPassword RemoveConsumerGroup RerunWorkflow AdvanceClock
    AcknowledgeProblems""".split()

# The values of required parameters. Those that the node chooses are added later.
NAMES = dict(type="Cart", id="mary", key="colour", method="add", pubsub="events", topic="orders", group="shop")
NAMES.update(kind="actor-type", name="Cart", app="shop", count=3, node="unknown", steps=1, store="statestore")
MORE_NAMES = {
    "AdvanceClock": {"by": "1h"},
    "ListNodes": {"sizes": "true"},
    "GetConsole": {"login": "true"},
    "GetState": {"type": "Cart", "id": "mary", "key": "colour"},
    "CreateEnrolmentToken": {"namespace": "default"},
    "GetApp": {"id": "shop"},
    "GetEvent": {"group": "shop"},
    "MarkInstance": {"domain": "default", "project": "default", "address": "127.0.0.1:1", "offline": "true"},
    "SeekConsumerGroup": {"to": "oldest"},
    "FireReminders": {"type": "Cart"},
    "DeleteReminders": {"type": "Cart"},
    "GetWorkflowPayload": {"payload": "input"},
    "ChangeWorkflows": {"action": "terminate"},
    "TraceProxy": {"name": "shop-api"},
}
PLAN = dict(manifest="m", time=1, namespace="", types=[], ids=[], withoutReminders=False, withoutTopics=False)
BODIES = {
    "RaiseRevisions": 1000,
    **dict.fromkeys(["SetEnvironment", "RunWorkflow", "RaiseWorkflowEvent", "TerminateWorkflow"], b"{}"),
    "ChangeWorkflows": b"{}",
    "ImportActorType": {"namespace": "default", "actorType": "Order", "app": "shop"},
    "BeginRestore": {"plan": PLAN, "sequence": "s", "overwrite": True, "highest": 1},
}


def credentials():
    """One operation replaces the token, so this reads it each time."""
    return {"Authorization": f"Bearer {Path(TOKEN_FILE).read_text().strip()}"}


def send(method, path, body=None):
    headers = credentials() if path.startswith("/cluster/") else {"dapr-api-token": APP_TOKEN}
    return requests.request(method, API + path, json=body, headers=headers, timeout=60)


def ask(method, path, body=None):
    answer = send(method, path, body)
    assert answer.ok, f"{method} {path}: {answer.status_code} {answer.text}"
    return answer.json() if answer.content else None


def first_row(path, field):
    """Waits until a list has a row."""
    deadline = time.monotonic() + 60
    while not (rows := send("GET", path).json().get(field)):
        assert time.monotonic() < deadline, f"{path} stays empty"
        time.sleep(0.1)
    return rows[0]


def in_background(work):
    threading.Thread(target=work, daemon=True).start()


def use_proxy():
    with suppress(requests.ConnectionError):
        while True:
            requests.get(f"http://127.0.0.1:{INGRESS_PORT}/shop/browse", timeout=60)
            time.sleep(0.2)


def fill():
    start = ask("POST", "/cluster/v1/backup/cut")["ends"]
    mary = "/v1.0/actors/Cart/mary"
    ask("PUT", "/cluster/v1/actor/state?type=Cart&id=mary&key=colour", "green")
    ask("POST", f"{mary}/method/add")
    ask("POST", f"{mary}/reminders/daily", {"dueTime": "1h", "period": "R5/PT24H"})
    ask("POST", f"{mary}/reminders/expire", {"dueTime": "0s", "failurePolicy": {"drop": {}}})
    ask("POST", f"{mary}/timers/refresh", {"dueTime": "1h", "period": "1h"})
    ask("POST", "/v1.0-alpha1/jobs/report", {"schedule": "@every 24h", "data": {}})
    ask("POST", "/cluster/v1/workflows?app=shop&name=order&id=mary", "tea")
    for topic in ["orders", "orders", "unread"]:
        ask("POST", f"/v1.0/publish/events/{topic}", {"cents": 100})
    NAMES["event"] = first_row("/cluster/v1/topics/parked?pubsub=events&topic=orders&group=shop", "events")["event"]
    first_row("/cluster/v1/firings/dropped", "rows")
    NAMES["trace"] = first_row("/cluster/v1/traces", "calls")["trace"]

    services = "/v4/default/registry/microservices"
    service = ask("POST", services, {"service": {"serviceName": "tax", "version": "1.0.0", "appId": "shop"}})
    NAMES["service"] = service["serviceId"]
    service = f"{services}/{service['serviceId']}"
    ask("POST", f"{service}/instances", {"instance": {"hostName": "ledger", "endpoints": ["rest://127.0.0.1:1"]}})
    contract = {"swagger": "2.0", "paths": {"/rate": {"get": {"operationId": "rate", "responses": {}}}}}
    ask("PUT", f"{service}/schemas/rates", {"schema": json.dumps(contract)})
    for store in ["configuration", "kie"]:
        ask("PUT", f"/cluster/v1/{store}/items?key=colour", "green")

    cut = ask("POST", "/cluster/v1/backup/cut")
    log, end = min((int(log), end) for log, end in cut["ends"].items() if end > start.get(log, end))
    source = {"history": cut["history"], "log": log, "hasSecrets": False}
    BODIES["ReadBackupRows"] = source | {"notBefore": end}
    BODIES["ReadBackupChanges"] = source | {"after": start[str(log)], "until": end}
    MORE_NAMES["SplitPartitions"] = {"count": 2 * len(ask("GET", "/cluster/v1/partitions")["partitions"])}

    in_background(use_proxy)
    for _ in range(2):
        in_background(lambda: send("POST", "/v1.0/actors/Cart/ken/method/hang"))


def name_of(operation):
    return operation.definition.raw["operationId"]


def rank(operation):
    name = name_of(operation)
    return (LAST.index(name) if name in LAST else -1, name not in FIRST, operation.method.upper() != "GET")


def real_case(operation):
    """A request about the data of `fill`."""
    definition = operation.definition.raw
    more = MORE_NAMES.get(name_of(operation), {})
    parts = {"path": {}, "query": {}}
    for parameter in definition.get("parameters", []):
        name = parameter["name"]
        if parameter["required"] or name in more:
            parts[parameter["in"]][name] = (NAMES | more)[name]
    case = operation.Case(path_parameters=parts["path"], query=parts["query"])
    if "requestBody" in definition:
        [case.media_type] = definition["requestBody"]["content"]
        case.body = BODIES.get(name_of(operation), "blue")
    return case


def generated_cases(operation, mode):
    cases = []

    @hypothesis.seed(SEED)
    @hypothesis.settings(
        max_examples=EXAMPLES, database=None, deadline=None, suppress_health_check=list(hypothesis.HealthCheck)
    )
    @hypothesis.given(operation.as_strategy(generation_mode=mode))
    def collect(case):
        cases.append(case)

    # An operation without parameters has no invalid request.
    with suppress(hypothesis.errors.Unsatisfiable):
        collect()
    return cases


def cases_of(operation):
    real = real_case(operation)
    cases = [case for mode in schemathesis.GenerationMode for case in generated_cases(operation, mode)]
    assert cases, operation.label
    for case in cases[::2]:
        others = {name: value for name, value in (case.query or {}).items() if name not in ("namespace", "after")}
        case.query = others | real.query
        case.path_parameters = real.path_parameters
    return [real, *cases]


def findings_of(operation):
    statuses = Counter()
    for case in cases_of(operation):
        response = case.call(API, headers=credentials(), timeout=60)
        request = response.request
        exchange = f"{request.method} {request.url} {request.body!r}\n{response.status_code} {response.content[:500]!r}"
        must_succeed = not statuses and name_of(operation) not in MAY_REFUSE
        statuses[response.status_code] += 1
        if response.status_code in (401, 500) or (must_succeed and response.status_code >= 300):
            yield exchange
        if name_of(operation) == "BeginRestore" and response.status_code == 200:
            NAMES["run"] = response.json()["run"]
        try:
            case.validate_response(response, checks=CHECKS)
        except schemathesis.errors.FailureGroup as group:
            yield "\n".join([exchange, *map(str, group.exceptions)])
    print(name_of(operation), dict(statuses), flush=True)


fill()
description = schemathesis.openapi.from_dict(ask("GET", "/cluster/v1/openapi.json"))
description.config.update(base_url=API)
description.config.generation.update(with_security_parameters=False)
operations = sorted((result.ok() for result in description.get_all_operations()), key=rank)
assert {*FIRST, *LAST, *MAY_REFUSE, *MORE_NAMES, *BODIES} <= set(map(name_of, operations))
findings = [finding for operation in operations for finding in findings_of(operation)]
assert not findings, "\n\n".join(findings)
