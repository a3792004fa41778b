"""An error's text keeps everything but the secrets of its URLs."""

import pytest

from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.url_secrets import without_url_secrets
from ottla.client.worker.reasons import reason_of


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("500 for url 'https://example.org/hook?token=abc&x=1'.", "500 for url 'https://example.org/hook?***'."),
        ("with url: /hook?token=abc (Caused by", "with url: /hook?*** (Caused by"),
        ("postgresql://ann:p@ss/w?rd@db:5432/shop failed", "postgresql://ann:***@db:5432/shop failed"),
        ("redis://:abc@cache", "redis://:***@cache"),
        ("https://abc@example.org/#access_token=abc", "https://***@example.org/#***"),
        ("http://example.org:8080/users/@ann", None),
        ("postgresql://ann:open sesame@db/shop failed", "postgresql://ann:***@db/shop failed"),
        ("postgresql://ann:p@ss w rd@db:5432/shop", "postgresql://ann:***@db:5432/shop"),
        ("amqp://ann:12 34@mq,amqp://bob:5 6@mq", "amqp://ann:***@mq,amqp://bob:***@mq"),
        ("postgresql://ann:123/abc@db:5432/shop", "postgresql://ann:***@db:5432/shop"),
        ("https://ann.lee:123/abc@example.org/a", "https://ann.lee:***@example.org/a"),
        ("http://api:8080/hook?to=ann@example.org&token=abc failed", "http://api:***?*** failed"),
        ("redis://:abc@cache:6379 refuses ann@example.org", "redis://:***@cache:6379 refuses ann@example.org"),
        ("http://api:8080/users refuses ann@example.org", None),
        ("http://localhost:8080 refuses ann@example.org", None),
        ("http://[::1]:8080/a refuses ann@example.org", None),
        ("http://api:8080 failed\nfor ann@example.org", None),
        ("is it a/b? Ask ann@example.org", None),
    ],
)
def test_only_secrets_are_hidden(text, expected):
    assert without_url_secrets(text) == (expected or text)


def test_neither_a_letters_reason_nor_the_log_has_a_secret(caplog):
    error = RuntimeError("the hook has failed")
    error.__cause__ = OSError("http://ann:abc123@example.org/hook?token=abc123")
    client_logger("ottla.client.example").warning("failed: %s", error.__cause__, exc_info=error)
    for text in (reason_of(error).text, caplog.text):
        assert "example.org/hook" in text and "abc123" not in text
