"""A client with the published package requests-oauthlib. It runs in stages; the test kills a node between them.

    oauth_client.py STAGE FILE ADDRESS...

FILE keeps the tokens from one stage to the next.
"""

import json
import os
import sys
import time
from pathlib import Path

import requests
from oauthlib.oauth2 import BackendApplicationClient, InvalidGrantError, LegacyApplicationClient
from requests_oauthlib import OAuth2Session

# The nodes of the test have no TLS.
os.environ["OAUTHLIB_INSECURE_TRANSPORT"] = "1"
os.environ["NO_PROXY"] = "*"

CLIENT, SECRET = "web", "open-sesame"
stage, kept = sys.argv[1], Path(sys.argv[2])
nodes = [f"http://{address}/oauth" for address in sys.argv[3:]]


def status(node, token):
    return OAuth2Session(CLIENT, token=token).get(f"{node}/data").status_code


def eventually(node, token, wanted):
    """Until it has the wanted answer, a node may only be unavailable or accept a token that was just revoked."""
    until = time.monotonic() + 60
    while (got := status(node, token)) != wanted:
        assert got in (200, 503) and time.monotonic() < until, (node, got)


def refresh(node, token):
    return OAuth2Session(CLIENT, token=token).refresh_token(f"{node}/refresh", auth=(CLIENT, SECRET))


def is_refused(exchange):
    try:
        exchange()
    except InvalidGrantError:
        return True
    return False


def get():
    browser = OAuth2Session(CLIENT, redirect_uri="https://web.example/back", scope=["read"], pkce="S256")
    url, _ = browser.authorization_url(f"{nodes[0]}/authorize")
    back = requests.get(url, allow_redirects=False).headers["Location"]
    thief = OAuth2Session(CLIENT, redirect_uri="https://web.example/back")
    assert is_refused(lambda: thief.fetch_token(f"{nodes[1]}/token", authorization_response=back, client_secret=SECRET))
    tokens = [browser.fetch_token(f"{nodes[0]}/token", authorization_response=back, client_secret=SECRET)]
    user = OAuth2Session(client=LegacyApplicationClient(CLIENT))
    tokens.append(user.fetch_token(f"{nodes[0]}/token", username="ann", password="x", client_secret=SECRET))
    # Enough tokens that the node which is killed owns some of them.
    for _ in range(12):
        backend = OAuth2Session(client=BackendApplicationClient(CLIENT))
        tokens.append(backend.fetch_token(f"{nodes[0]}/token", client_secret=SECRET))
    assert all(status(node, token) == 200 for node in nodes for token in tokens)
    kept.write_text(json.dumps(tokens))


def renew():
    tokens = json.loads(kept.read_text())
    for node in nodes:
        for token in tokens:
            eventually(node, token, 200)
    renewed = refresh(nodes[0], tokens[0])
    assert renewed["access_token"] != tokens[0]["access_token"] and status(nodes[1], renewed) == 200
    requests.post(f"{nodes[0]}/revoke", data={"token": renewed["access_token"]}).raise_for_status()
    assert status(nodes[0], renewed) == 401
    eventually(nodes[1], renewed, 401)
    # The second use of a refresh token ends the tokens of the first use, on all nodes.
    stolen = refresh(nodes[0], tokens[1])
    assert status(nodes[0], stolen) == 200 and is_refused(lambda: refresh(nodes[1], tokens[1]))
    eventually(nodes[0], stolen, 401)
    kept.write_text(json.dumps([renewed, stolen, tokens[2]]))


def lost():
    *revoked, other = json.loads(kept.read_text())
    for node in nodes:
        eventually(node, other, 200)
        for token in revoked:
            assert status(node, token) == 401
            assert is_refused(lambda: refresh(node, token))


{"get": get, "renew": renew, "lost": lost}[stage]()
print("the client is content")
