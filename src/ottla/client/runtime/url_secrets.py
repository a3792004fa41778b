"""Removes the secrets of URLs from an error's text. HTTP and database libraries quote the URL of a failed call."""

from __future__ import annotations

import re
from typing import Final

HIDDEN: Final = "***"

# A password may contain "@" or "/" unescaped, so it runs to the last "@". The bounds keep a search of long text linear.
_PASSWORD: Final = re.compile(r'(://[^\s/:"]{0,256}+:)(?!\d++[/?#])[^\s"]{1,4096}(?=@)')
_TOKEN_AS_USER: Final = re.compile(r'(https?://)[^\s/:@"?#]++(?=@)', re.IGNORECASE)
# urllib3 quotes only the path, as in "with url: /hook?token=abc". Punctuation at the end belongs to the sentence.
_QUERY: Final = re.compile(r"""(/[^\s"/?#]*+[?#])[^\s"]*[^\s"'),.:;>\]}]""")


def without_url_secrets(text: str) -> str:
    """Return text in which each URL's password, query string and fragment is `HIDDEN`."""
    if "/" in text:
        for pattern in (_PASSWORD, _TOKEN_AS_USER, _QUERY):
            text = pattern.sub(rf"\1{HIDDEN}", text)
    return text
