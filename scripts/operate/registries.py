"""Shared by the suites of the built-in schema registry: a node's listener, and short ways to call it.

    cluster = Cluster(3)
    apis = [switch_on(node) for node in cluster]
    with cluster:
        apis[0].register("orders-value", {"schema": '"string"'})
"""

import http.client
import json
import threading
from typing import Any
from urllib.parse import quote

from nodes import Node, free_port, until

type Json = dict[str, Any]

TOPIC = "_schemas"
LISTENER = "schema.registry.listener"


def ok(text: str) -> None:
    print(f"ok   {text}", flush=True)


def subject_path(subject: str) -> str:
    return f"/subjects/{quote(subject, safe='')}"


def record(name: str, *fields: Json, **more: object) -> Json:
    """The body that registers an Avro record."""
    return {"schema": json.dumps({"type": "record", "name": name, "fields": fields, **more})}


class Api:
    """One registry's REST API. Each thread keeps a connection."""

    def __init__(self, address: str) -> None:
        self.address, self.url = address, f"http://{address}"
        self._local = threading.local()

    def send(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Returns the status and the JSON. A broken connection raises an OSError, and the next call opens another."""
        if not hasattr(self._local, "connection"):
            self._local.connection = http.client.HTTPConnection(self.address, timeout=90)
        connection = self._local.connection
        try:
            content = None if body is None else json.dumps(body).encode()
            connection.request(method, path, content, {"Content-Type": "application/vnd.schemaregistry.v1+json"})
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise ConnectionError(f"{method} {self.url}{path}: {error!r}") from error

    def call(self, method: str, path: str, body: object = None) -> Any:
        status, answer = self.send(method, path, body)
        assert status == 200, f"{method} {self.url}{path} {body}: {status} {answer}"
        return answer

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def register(self, subject: str, body: Json, query: str = "") -> Json:
        return dict(self.call("POST", f"{subject_path(subject)}/versions{query}", body))

    def error(self, method: str, path: str, body: object = None) -> int:
        """The `error_code` of a request that must fail."""
        status, answer = self.send(method, path, body)
        assert status != 200 and answer["message"], f"{method} {self.url}{path} {body}: {status} {answer}"
        return int(answer["error_code"])

    def wait(self, seconds: float = 90) -> None:
        """Waits until the registry has read its topic."""
        until(lambda: self.get("/config"), f"the registry at {self.url}", seconds)


def switch_on(node: Node) -> Api:
    """Gives the node a registry from its next start on."""
    node.settings[LISTENER] = address = f"127.0.0.1:{free_port()}"
    return Api(address)
