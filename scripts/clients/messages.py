"""Any Kafka request in any version, as dictionaries, by the JSON schemas in Apache's kafka-clients jar.

A field that is left out has its default. A field that the version lacks is ignored, so one dictionary serves all
versions. Tagged fields are read, but not written."""

import functools
import json
import re
import struct
import zipfile

import wire

FORMS = {"bool": "?", "int8": "b", "int16": "h", "uint16": "H", "int32": "i", "int64": "q", "float64": "d", "uuid": "16s"}
SCHEMAS = {}


def load(jar):
    with zipfile.ZipFile(jar) as files:
        for name in files.namelist():
            if name.endswith(("Request.json", "Response.json")):
                schema = json.loads(re.sub(r"(?m)^\s*//.*", "", files.read(name).decode()))
                SCHEMAS[schema["name"]] = schema


@functools.cache
def versions(text):
    if text == "none":
        return range(0)
    ends = text.replace("+", "-999").split("-")
    return range(int(ends[0]), int(ends[-1]) + 1)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(reader):
    byte = reader.get("B")
    return byte if byte < 128 else byte & 127 | read_varint(reader) << 7


def default(field):
    kind, text = field["type"], str(field.get("default", ""))
    if text == "null":
        return None
    if "int" in kind and kind in FORMS:
        return int(text or "0", 0)
    return {"bool": text.lower() == "true", "string": text, "float64": 0}.get(kind, b"")


class Codec:
    """One message in one version."""

    def __init__(self, name, version):
        self.schema, self.version = SCHEMAS[name], version
        self.flexible = version in versions(self.schema["flexibleVersions"])
        self.common = {one["name"]: one for one in self.schema.get("commonStructs", [])}

    def fields(self, field, kind):
        return [one for one in self.common.get(kind, field)["fields"] if self.version in versions(one["versions"])]

    def write(self, field, kind, value):
        if kind in FORMS:
            return struct.pack(">" + FORMS[kind], value)
        if kind in ("string", "bytes", "records") or kind.startswith("[]"):
            value = value.encode() if isinstance(value, str) else value
            count = -1 if value is None else len(value)
            head = varint(count + 1) if self.flexible else struct.pack(">h" if kind == "string" else ">i", count)
            if kind.startswith("[]"):
                return head + b"".join(self.write(field, kind[2:], one) for one in value or [])
            return head + (value or b"")
        if value is None:
            return b"\xff"
        fields = [one for one in self.fields(field, kind) if "tag" not in one]
        each = (self.write(one, one["type"], value[one["name"]] if one["name"] in value else default(one)) for one in fields)
        is_nullable = kind == field["type"] and "nullableVersions" in field
        return b"\1" * is_nullable + b"".join(each) + b"\0" * self.flexible

    def read(self, field, kind, reader):
        if kind in FORMS:
            return reader.get(FORMS[kind])
        if kind in ("string", "bytes", "records") or kind.startswith("[]"):
            count = read_varint(reader) - 1 if self.flexible else reader.get("h" if kind == "string" else "i")
            if count < 0:
                return None
            if kind.startswith("[]"):
                return [self.read(field, kind[2:], reader) for _ in range(count)]
            return reader.bytes(count).decode() if kind == "string" else reader.bytes(count)
        if kind == field["type"] and "nullableVersions" in field and reader.get("b") < 0:
            return None
        fields = self.fields(field, kind)
        value = {one["name"]: self.read(one, one["type"], reader) for one in fields if "tag" not in one}
        for _ in range(read_varint(reader) if self.flexible else 0):
            tag, body = read_varint(reader), wire.Reader(reader.bytes(read_varint(reader)))
            value |= {one["name"]: self.read(one, one["type"], body) for one in fields if int(one.get("tag", -1)) == tag}
        return value


class Connection(wire.Broker):
    """A connection that has logged in with SASL/PLAIN."""

    def __init__(self, bootstrap, user, password):
        super().__init__(bootstrap)
        self.call("SaslHandshake", 1, Mechanism="PLAIN")
        response = self.call("SaslAuthenticate", 2, AuthBytes=f"\0{user}\0{password}".encode())
        assert response["ErrorCode"] == 0, response

    def call(self, api, version, **body):
        request, response = Codec(api + "Request", version), Codec(api + "Response", version)
        body = b"\0" * request.flexible + request.write(request.schema, "", body)
        reader = self.ask(request.schema["apiKey"], version, body)
        reader.bytes(response.flexible and api != "ApiVersions")
        return response.read(response.schema, "", reader)
