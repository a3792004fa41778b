"""Start a schema registry on loopback, and send it plain HTTP requests."""

import json
from base64 import b64encode
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPSConnection

from tests.support.process import OTTLA, command, launched, serving

FREE = "127.0.0.1:0"
MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"

WEIGHT = {"name": "weight", "type": "int"}
CITY = {"name": "city", "type": "string"}
CITY_WITH_DEFAULT = {**CITY, "default": "Prague"}


def avro(name, *fields):
    return {"schema": json.dumps({"type": "record", "name": name, "fields": fields})}


def json_schema(name, properties, **keywords):
    typed = {key: {"type": kind} for key, kind in properties.items()}
    schema = {"title": name, "type": "object", "properties": typed, **keywords}
    return {"schemaType": "JSON", "schema": json.dumps(schema)}


def protobuf(package, fields):
    return {"schemaType": "PROTOBUF", "schema": f'syntax = "proto3"; package {package}; message Parcel {{ {fields} }}'}


def basic(user, password):
    return "Basic " + b64encode(f"{user}:{password}".encode()).decode()


class Api:
    """A registry at `url`. Each request has its own connection and these headers, so threads may share it."""

    def __init__(self, url, tls=None, **headers):
        self.url = url
        self._tls = tls
        self._headers = {"Content-Type": MEDIA_TYPE, **headers}

    def with_headers(self, **headers):
        return Api(self.url, self._tls, **self._headers | headers)

    def send(self, method, path, body=None):
        """Return the status and the decoded body. A `body` of bytes is sent as it is."""
        scheme, _, address = self.url.partition("://")
        is_plain = scheme == "http"
        connection = HTTPConnection(address) if is_plain else HTTPSConnection(address, context=self._tls)
        with closing(connection):
            data = body if body is None or isinstance(body, bytes) else json.dumps(body)
            connection.request(method, path, data, self._headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "null")

    def ok(self, method, path, body=None):
        status, result = self.send(method, path, body)
        assert status == 200, result
        return result

    def get(self, path):
        return self.ok("GET", path)

    def error(self, method, path, body=None, *, saying=""):
        """Return the error code, which starts with the status."""
        status, result = self.send(method, path, body)
        assert status >= 400, result
        assert str(result["error_code"]).startswith(str(status))
        assert result["message"]
        assert saying in result["message"]
        return result["error_code"]

    def register(self, subject, body, query=""):
        return self.ok("POST", f"/subjects/{subject}/versions{query}", body)["id"]

    def is_compatible(self, subject, body):
        return self.ok("POST", f"/compatibility/subjects/{subject}/versions/latest", body)["is_compatible"]

    def set_level(self, subject, level):
        assert self.ok("PUT", f"/config/{subject}", {"compatibility": level}) == {"compatibility": level}

    def set_mode(self, subject, mode, query=""):
        assert self.ok("PUT", f"/mode/{subject}{query}", {"mode": mode}) == {"mode": mode}

    def purge(self, subject):
        """Delete a subject softly and then permanently."""
        assert self.ok("DELETE", f"/subjects/{subject}")
        return self.ok("DELETE", f"/subjects/{subject}?permanent=true")


def wait_for_api(server, tls=None):
    return Api(server.wait_for_output(r"^ottla registry on (\S+)\n")[1], tls)


@contextmanager
def standalone_registry(bootstrap, *flags, tls=None):
    """Yield the `process` and `api` of `ottla registry`."""
    with launched([*OTTLA, "registry", "-b", bootstrap, "--listen", FREE, *flags]) as server:
        server.api = wait_for_api(server, tls)
        yield server


@contextmanager
def serve_with_registry(directory, *flags, tls=None):
    """Yield the `process`, `address` and `api` of `ottla serve --registry`."""
    with serving([*command(directory), "--registry", FREE, *flags]) as server:
        server.api = wait_for_api(server, tls)
        yield server
