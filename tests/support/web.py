"""Start `ottla serve --http` and `ottla console` on loopback, and send them plain HTTP requests."""

import re
import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from types import SimpleNamespace
from urllib.parse import urlencode

OTTLA = [sys.executable, "-m", "ottla.cli.main"]
FREE = "127.0.0.1:0"


@contextmanager
def _running(arguments, *printed):
    with subprocess.Popen([*OTTLA, *map(str, arguments)], stdout=subprocess.PIPE, text=True) as process:
        try:
            values = {name: process.stdout.readline().split()[-1].removesuffix("/metrics") for name in printed}
            yield SimpleNamespace(process=process, **values)
        finally:
            process.kill()


def serve_with_http(directory, *flags, settings=None):
    """Yield a broker's `process`, `address` and `url`."""
    defaults = {"listeners": f"PLAINTEXT://{FREE}", "ottla.flush.policy": "os", "group.initial.rebalance.delay.ms": 0}
    overrides = [f"-o{name}={value}" for name, value in (defaults | (settings or {})).items()]
    return _running(["serve", "--data", directory, "--http", FREE, *overrides, *flags], "address", "url")


def standalone_console(bootstrap, *flags):
    """Yield the `process` and `url` of `ottla console`."""
    return _running(["console", "-b", bootstrap, *flags, "--listen", FREE], "url")


def request(server, path, form=None, **headers):
    """Return the response, with its body as `text`. Redirects are not followed."""
    with closing(HTTPConnection(server.url.removeprefix("http://"), timeout=60)) as connection:
        connection.request("GET" if form is None else "POST", path, form and urlencode(form), headers)
        response = connection.getresponse()
        response.text = response.read().decode()
        return response


def csrf_token(server, path="/topics-create", **headers):
    return re.search(r'name="csrf" value="(.*?)"', request(server, path, **headers).text)[1]
