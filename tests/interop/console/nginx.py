"""nginx with its default limits, in front of a console and under a path prefix."""

import os
import shutil
import socket
from contextlib import contextmanager

from tests.support.ports import find_free_port
from tests.support.process import launched

CONFIGURATION = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
http {{
  access_log off;
  client_body_temp_path a; proxy_temp_path b; fastcgi_temp_path c; uwsgi_temp_path d; scgi_temp_path e;
  server {{ listen 127.0.0.1:{port}; {location} }}
}}
"""


@contextmanager
def proxy(directory, url, location="location /kafka/ { proxy_pass http://127.0.0.1:9080/; }"):
    port = find_free_port()
    (directory / "nginx.conf").write_text(
        CONFIGURATION.format(port=port, location=location.replace("http://127.0.0.1:9080", url))
    )
    program = shutil.which("nginx", path=os.environ["PATH"] + ":/usr/sbin")
    assert program, "install nginx"
    with launched([program, "-p", directory, "-c", "nginx.conf", "-e", "stderr"]) as nginx:
        nginx.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None, ignoring=OSError)
        yield f"http://127.0.0.1:{port}/kafka"
