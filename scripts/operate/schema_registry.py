"""Stands before a real schema registry, and answers what that one never would: invalid schemas, refusals and outages."""

import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

from registries import Api, Json

FIRST_PLANTED_ID = 1_000_000


class StandIn(ThreadingHTTPServer):
    """`requests` has the path of each GET. With a `login` of USER:PASSWORD, it refuses all others.

    The next requests get the statuses in `refusals`. A path in `answers` gets that answer, and any other the real one.
    """

    def __init__(self, real: Api) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.real, self.url = real, f"http://127.0.0.1:{self.server_port}"
        self.answers: dict[str, Json] = {}
        self.requests: list[str] = []
        self.login: str | None = None
        self.refusals: list[int] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def plant(self, body: Json) -> Json:
        """Serves any text as a schema, under a new id."""
        id = FIRST_PLANTED_ID + len(self.answers)
        self.answers[f"/schemas/ids/{id}"] = body
        return {"id": id}


class Handler(BaseHTTPRequestHandler):
    server: StandIn

    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        login = self.server.login
        if login and self.headers["Authorization"] != f"Basic {base64.b64encode(login.encode()).decode()}":
            self.answer(401, {"error_code": 401, "message": "Unauthorized"})
        elif self.server.refusals:
            status = self.server.refusals.pop()
            self.answer(status, {"error_code": status, "message": "Not now"})
        elif planted := self.server.answers.get(unquote(urlsplit(self.path).path)):
            self.answer(200, planted)
        else:
            self.answer(*self.server.real.send("GET", self.path))

    def answer(self, status: int, body: object) -> None:
        text = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/vnd.schemaregistry.v1+json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_: object) -> None:
        pass
