"""`ottla ping` finds out what clients would run into."""

import json

import pytest

from ottla.cli.main import main
from ottla.testing.cluster import broker_in_thread


def ping(address: str, *words: str) -> int:
    with pytest.raises(SystemExit) as ended:
        main(["ping", "-b", address, *words])
    return int(ended.value.code or 0)


def test_ping_reports_an_unreachable_advertised_address(capsys: pytest.CaptureFixture[str]) -> None:
    """The commonest trouble with containers: the first connection works, and nothing after it."""
    with broker_in_thread({"advertised.listeners": "PLAINTEXT://127.0.0.1:1"}) as running:
        assert ping(running.address) == 1
        out, err = capsys.readouterr()
        assert out.startswith(f"{running.address} responds")
        assert err == (
            "ottla: a broker advertises 127.0.0.1:1, which cannot be reached from here (connection refused): "
            "clients will fail; see advertised.listeners, or for a forwarded or remapped port, "
            "pass --use-bootstrap-address or set ClusterSettings.use_bootstrap_address\n"
        )


def test_ping_json_lists_the_advertised_addresses(capsys: pytest.CaptureFixture[str]) -> None:
    with broker_in_thread() as running:
        assert ping(running.address, "--json") == 0
        (row,) = json.loads(capsys.readouterr().out)
        assert row["advertised"] == [running.address]
        assert ping(running.address) == 0
        assert capsys.readouterr().err == ""
