"""An HTTP server with scripted responses, for the faults that a real registry does not show on demand."""

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class _Handler(BaseHTTPRequestHandler):
    def respond(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        server = self.server
        server.paths.append(self.path)
        server.headers.append(self.headers)
        server.gate.wait()
        status, body = server.failure or server.routes.get(self.path.partition("?")[0], server.default)
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_POST = do_PUT = do_DELETE = respond

    def log_message(self, *arguments):
        pass


@contextmanager
def scripted_registry(routes=(), tls=None):
    """Yield a server. `routes` maps paths to (status, body), `failure` replaces them all, and `gate` holds them."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        server.routes, server.paths, server.headers, server.failure = dict(routes), [], [], None
        server.default = 404, {"error_code": 40403, "message": "Schema not found"}
        server.handle_error = lambda *arguments: None  # a client that timed out has hung up
        server.gate = threading.Event()
        server.gate.set()
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.gate.set()
            server.shutdown()
            thread.join()
