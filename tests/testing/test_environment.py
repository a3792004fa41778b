"""`ottla_env` serves suites that read the broker's address at import."""

import pytest

from ottla.testing.environment import parse_templates

pytestmark = pytest.mark.slow

INI = """
[pytest]
ottla_env =
    BROKERS
    HOST = {host}
    URL=kafka://{host}:{port}/
    CONFIG={"bootstrap.servers": "{address}"}
ottla_topics =
    orders:3
    prices:1:1:compact
"""
CONFTEST = """
import atexit, json, os, socket
from confluent_kafka import Producer

ADDRESS = os.environ["BROKERS"]
PRODUCER = Producer(json.loads(os.environ["CONFIG"]) | {"retry.backoff.ms": 5, "reconnect.backoff.ms": 5})

@atexit.register
def at_exit():
    socket.create_connection(ADDRESS.split(":")).close()
    print("reachable at exit")
"""
SUITE = """
import os, pytest
from conftest import ADDRESS, PRODUCER

URL = os.environ["URL"]

@pytest.mark.parametrize("attempt", range(4))
def test_faults_and_resets(ottla_session_broker, attempt):
    broker = ottla_session_broker
    broker.reset()
    assert (ADDRESS, URL, broker.topics()) == (broker.address, f"kafka://{broker.address}/", ["orders", "prices"])
    fault = broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS", times=1)
    PRODUCER.produce("orders", b"x", partition=2)
    assert PRODUCER.flush(60) == 0
    assert (fault.hits, len(broker.records("orders"))) == (1, 1)

def test_a_broker_of_its_own(ottla_broker):
    assert ottla_broker.address != ADDRESS and ottla_broker.topics() == ["orders", "prices"]

def test_report():
    assert False

@pytest.mark.ottla(secure=True)
def test_marker(): ...
"""


@pytest.mark.parametrize("arguments", [(), ("-pxdist", "-n2")], ids=["alone", "xdist"])
def test_the_broker_runs_from_import_to_exit(run_pytest, tmp_path, arguments):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    output = run_pytest(SUITE, "--tb=short", *arguments, ini=INI)
    for expected in (
        "1 failed, 5 passed, 1 error",
        "prices: offsets",
        "cannot configure the shared",
        "reachable at exit",
    ):
        assert expected in output, output


def test_a_secure_broker_and_its_registry_are_exported(run_pytest):
    ini = """
[pytest]
ottla_secure = true
ottla_brokers = 2
ottla_env =
    NODE={host}:{port}
    LOGIN={username}:{password}
    CA={ca_file}
    REGISTRY={registry_url}
"""
    source = """
import os
SEEN = dict(os.environ)

def test_it(ottla_session_broker):
    broker = ottla_session_broker
    assert (SEEN["NODE"], SEEN["CA"]) == (broker.nodes[1], broker.client_config()["ssl.ca.location"])
    assert broker.registry_config() == {"url": SEEN["REGISTRY"], "basic.auth.user.info": SEEN["LOGIN"]}
"""
    output = run_pytest(source, ini=ini)
    assert "1 passed" in output, output


OVERWRITE = "os.environ['BROKERS'] = 'real:9092'"
USES_BROKERS = "import os, pathlib\ndef test_it(): pathlib.Path(__file__).with_name('ran').touch()\n"


@pytest.mark.parametrize(
    ("conftest", "module"),
    [
        (OVERWRITE, ""),
        ("del os.environ['BROKERS']", ""),
        (f"@pytest.fixture(autouse=True)\ndef settings(): {OVERWRITE}", ""),
        ("", f"import os; {OVERWRITE}\n"),
        ("", f"def test_earlier(): {OVERWRITE}\n"),
    ],
    ids=["conftest", "deleted", "fixture", "module", "earlier test"],
)
def test_an_overwritten_variable_stops_the_run(run_pytest, tmp_path, conftest, module):
    (tmp_path / "conftest.py").write_text(f"import os, pytest\n{conftest}")
    output = run_pytest(module + USES_BROKERS, ini="[pytest]\nottla_env = BROKERS")
    assert "the suite has changed BROKERS" in output and "INTERNALERROR" not in output, output
    assert not (tmp_path / "ran").exists()


def test_a_test_may_change_a_variable_for_itself(run_pytest, tmp_path):
    conftest = """
import pytest

@pytest.fixture
def own_broker(ottla_broker, monkeypatch):
    monkeypatch.setenv("BROKERS", ottla_broker.address)
"""
    source = """
import pytest

@pytest.fixture
def outage(monkeypatch):
    monkeypatch.setenv("BROKERS", "")

def test_body(monkeypatch, request):
    monkeypatch.delenv("BROKERS")
    request.getfixturevalue("tmp_path")

def test_fixture(outage, tmp_path): ...
def test_other_broker(own_broker): ...
"""
    (tmp_path / "conftest.py").write_text(conftest)
    output = run_pytest(source, ini="[pytest]\nottla_env = BROKERS")
    assert "3 passed" in output, output


def test_a_class_or_module_may_change_a_variable_until_it_ends(run_pytest, tmp_path):
    source = """
import os, unittest
from unittest import mock

class TestOutage(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.enterClassContext(mock.patch.dict(os.environ, BROKERS=""))

    def test_first(self): ...
    def test_second(self): ...

class TestLeak:
    @classmethod
    def setup_class(cls):
        os.environ["BROKERS"] = "real:9092"

    def test_own(self): ...

def test_later(): ...
"""
    output = run_pytest(source, ini="[pytest]\nottla_env = BROKERS")
    assert "3 passed" in output and "the suite has changed BROKERS" in output, output


def test_any_fixture_may_point_the_variables_to_another_test_broker(run_pytest, tmp_path):
    conftest = """
import pytest
from ottla.testing import EmbeddedBroker

@pytest.fixture(autouse=True)
def own_broker(monkeypatch):
    with EmbeddedBroker(secure=True) as broker:
        monkeypatch.setenv("BROKERS", f"[{broker.address},{broker.address}]")
        monkeypatch.setenv("REGISTRY", broker.registry_url)
        monkeypatch.setenv("URL", f"kafka://user:1234@{broker.address}/a,b?owner=c@d")
        monkeypatch.setenv("CA", broker.client_config()["ssl.ca.location"])
        yield
"""
    (tmp_path / "conftest.py").write_text(conftest)
    ini = "[pytest]\nottla_env =\n  BROKERS\n  REGISTRY={registry_url}\n  URL\n  CA={ca_file}"
    output = run_pytest("def test_it(): ...", ini=ini)
    assert "1 passed" in output, output


@pytest.mark.parametrize("value", ["real:{port}", "{address},real:9092", "{address}, real", "{address},[::1]:9092"])
def test_another_host_is_no_test_broker_whatever_its_port_or_neighbours(run_pytest, tmp_path, value):
    """With `ottla_port = 9092`, the test broker has the port of most real ones."""
    conftest = f"""
import os
address = os.environ["BROKERS"]
port = address.rpartition(":")[2]
os.environ["BROKERS"] = f"{value}"
"""
    (tmp_path / "conftest.py").write_text(conftest)
    output = run_pytest("def test_it(): ...", ini="[pytest]\nottla_env = BROKERS")
    assert "the suite has changed BROKERS" in output, output


def test_a_broker_that_cannot_start_is_a_usage_error(run_pytest):
    output = run_pytest("", ini="[pytest]\nottla_env = BROKERS\nottla_topics = orders:many")
    assert output.startswith("ERROR: cannot start the broker for ottla_env") and "'orders:many'" in output, output


def test_a_misspelt_option_is_named_when_an_import_fails(run_pytest, tmp_path):
    (tmp_path / "conftest.py").write_text("import os; os.environ['BROKERS']")
    assert "did you mean 'ottla_env'" in run_pytest("", ini="[pytest]\nottla_envs = BROKERS")


def test_a_misspelt_option_of_the_exported_broker_fails_the_tests(run_pytest):
    output = run_pytest("def test_it(): ...", ini="[pytest]\nottla_env = BROKERS\nottla_secur = true")
    assert "1 error" in output and "did you mean 'ottla_secure'" in output, output


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("A={adress}", "did you mean 'address'"),
        ("A=address", "malformed placeholder"),
        ("A=$address", "malformed placeholder"),
        ("A=${host}", "malformed placeholder"),
        ("A={{port}}", "malformed placeholder"),
        ("A={host}:{port", "malformed placeholder"),
        ("A={host} B={port}", "one variable per line"),
        ('A="{address}"', "without quotes"),
        ("A, B", "not a variable name"),
        ("A: {address}", "not a variable name"),
        ("FIRST", "appears twice"),
    ],
)
def test_a_mistake_in_a_line_is_refused(line, message):
    with pytest.raises(ValueError, match=message):
        parse_templates(["FIRST", line])
