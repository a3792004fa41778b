"""Removes the secrets of URLs from an error's text. HTTP and database libraries quote the URL of a failed call."""

import re
from typing import Final

HIDDEN: Final = "***"

# The patterns are compiled on first use, because every client imports this module and few need them.

# A password may contain "@" or "/" unescaped, so it runs to the last "@". The bounds keep a search of long text linear.
_PASSWORD: Final = r'(://[^\s/:"]{0,256}+:)(?!\d++[/?#])[^\s"]{1,4096}(?=@)'
# A password may also contain spaces, or begin like a port and a path, as in "ann:123/abc@db". Such text could be a URL
# without a password that is followed by an "@". In doubt it is hidden, up to the last "@" before the next URL.
_DOUBTFUL_PASSWORD: Final = r"""(?x)
    (?P<user> ://
        # Leave out what is clearly a host and port: "example.org:80/users/@ann", or "example.org:80" and a space.
        (?! (?:localhost|[\w-]{1,64}+\.[\w.-]{1,256}+) :\d{1,5}+ (?: [^\s"@]{0,256}/@ | [,.:;')]*+ \s ) )
        [^\s/:"\[]{0,256}+ : )
    (?! \d{1,5}+ [/?\#] [^\s"@]{0,256}+ \s )  # a port and a path, where the URL ends without an "@"
    (?! \*\*\*@[\w-]{1,64}+[.:/] )  # a hidden password, followed by what is clearly its host
    (?P<password> (?: (?!://) [^"\r\n] ){1,256} ) (?=@)
    """
_TOKEN_AS_USER: Final = r'(?i)(https?://)[^\s/:@"?#]++(?=@)'
# urllib3 quotes only the path, as in "with url: /hook?token=abc". Punctuation at the end belongs to the sentence.
_QUERY: Final = r"""(/[^\s"/?#]*+[?#])[^\s"]*[^\s"'),.:;>\]}]"""


def without_url_secrets(text: str) -> str:
    """Return text in which each URL's password, query string and fragment is `HIDDEN`."""
    if "/" in text:
        text = re.sub(_PASSWORD, rf"\1{HIDDEN}", text)
        text = re.sub(_DOUBTFUL_PASSWORD, _without_doubtful_password, text)
        for pattern in (_TOKEN_AS_USER, _QUERY):
            text = re.sub(pattern, rf"\1{HIDDEN}", text)
    return text


def _without_doubtful_password(match: re.Match[str]) -> str:
    """Keep a "?" if the "@" may be in a query string, as in "?to=ann@example.org&token=abc", so `_QUERY` finds it."""
    may_be_query = "?" in match["password"] or "#" in match["password"]
    return match["user"] + HIDDEN + ("?" if may_be_query else "")
