"""Start `ottla serve --http` and `ottla console` on loopback, and send them plain HTTP requests."""

import re
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from urllib.parse import urlencode

from tests.support.process import OTTLA, launched, serving

FREE = "127.0.0.1:0"


@contextmanager
def _with_url(launch):
    with launch as server:
        printed = server.wait_for_output(r"^ottla (?:console|metrics) on (\S+)\n")[1]
        server.url, _, server.token = printed.removesuffix("/metrics").partition("/?token=")
        yield server


def serve_with_http(directory, *flags, settings=None):
    """Yield a broker's `process`, `address` and `url`."""
    defaults = {"listeners": f"PLAINTEXT://{FREE}", "ottla.flush.policy": "os", "group.initial.rebalance.delay.ms": 0}
    overrides = [f"-o{name}={value}" for name, value in (defaults | (settings or {})).items()]
    return _with_url(serving([*OTTLA, "serve", "--data", directory, "--http", FREE, *overrides, *flags]))


def standalone_console(bootstrap, *flags):
    """Yield the `process` and `url` of `ottla console`."""
    return _with_url(launched([*OTTLA, "console", "-b", bootstrap, *flags, "--listen", FREE]))


def request(server, path, form=None, **headers):
    """Return the response, with its body as `text`. Redirects are not followed."""
    with closing(HTTPConnection(server.url.removeprefix("http://"), timeout=60)) as connection:
        connection.request("GET" if form is None else "POST", path, form and urlencode(form), headers)
        response = connection.getresponse()
        response.text = response.read().decode()
        return response


def csrf_token(server, path="/topics-create", **headers):
    return re.search(r'name="csrf" value="(.*?)"', request(server, path, **headers).text)[1]
