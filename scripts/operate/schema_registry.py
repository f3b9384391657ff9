"""The part of a schema registry's REST API that serializers and Ringbolt use, in memory. It takes any text as a schema."""

import base64
import json
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit


class Registry(ThreadingHTTPServer):
    """`requests` has the path of each GET. With a `login` of USER:PASSWORD, it refuses all others.

    The next requests get the statuses in `refusals`. A schema with a `context` is found only by its subject.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.schemas: list[dict[str, Any]] = []
        self.requests: list[str] = []
        self.login: str | None = None
        self.refusals: list[int] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def register(self, subject: str, body: dict[str, Any]) -> dict[str, Any]:
        versions = [it for it in self.schemas if it["subject"] == subject]
        if same := [it for it in versions if it["schema"] == body["schema"]]:
            return same[0]
        self.schemas.append(body | {"subject": subject, "version": len(versions) + 1, "id": len(self.schemas) + 1, "guid": str(uuid.uuid4())})
        return self.schemas[-1]


class Handler(BaseHTTPRequestHandler):
    server: Registry

    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        login = self.server.login
        if login and self.headers["Authorization"] != f"Basic {base64.b64encode(login.encode()).decode()}":
            return self.answer(401, {"error_code": 401, "message": "Unauthorized"})
        if self.server.refusals:
            status = self.server.refusals.pop()
            return self.answer(status, {"error_code": status, "message": "Not now"})
        wanted: dict[str, str]
        match self.parts():
            case ["schemas", "ids", id]:
                wanted = {"id": id}
            case ["schemas", "ids", id, "versions"]:
                return self.answer(200, [{"subject": it["subject"], "version": it["version"]} for it in self.server.schemas if str(it["id"]) == id])
            case ["schemas", "guids", guid]:
                wanted = {"guid": guid}
            case ["subjects", subject, "versions", version]:
                wanted = {"subject": subject, "version": version}
            case _:
                return self.answer(404, {"error_code": 404, "message": "HTTP 404 Not Found"})
        found = [it for it in self.server.schemas if all(str(it[key]) == value for key, value in wanted.items())]
        subjects = parse_qs(urlsplit(self.path).query).get("subject", [])
        found = [it for it in found if it["subject"] in subjects] or [it for it in found if "context" not in it]
        self.answer(*((200, found[0]) if found else (404, {"error_code": 40403, "message": "Not found"})))

    def do_POST(self) -> None:
        self.answer(200, self.server.register(self.parts()[1], json.loads(self.rfile.read(int(self.headers["Content-Length"])))))

    def parts(self) -> list[str]:
        return [unquote(part) for part in urlsplit(self.path).path.split("/")[1:]]

    def answer(self, status: int, body: object) -> None:
        text = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/vnd.schemaregistry.v1+json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_: object) -> None:
        pass
