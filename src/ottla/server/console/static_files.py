"""Serves the console's styles, scripts and images from memory.

Starlette's `StaticFiles` is avoided, because before 0.49.1 a crafted Range header takes it quadratic time.
"""

from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

MEDIA_TYPES: Final = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}


def static_routes() -> list[Route]:
    return [
        Route(f"/{path.name}", partial(_respond, path.read_bytes(), MEDIA_TYPES[path.suffix]))
        for path in Path(__file__).with_name("static").iterdir()
        if path.suffix in MEDIA_TYPES
    ]


async def _respond(content: bytes, media_type: str, request: Request) -> Response:
    tag = f'"{sha256(content).hexdigest()[:32]}"'
    if tag in request.headers.get("if-none-match", ""):
        return Response(status_code=304, headers={"etag": tag})
    return Response(content, media_type=media_type, headers={"etag": tag})
