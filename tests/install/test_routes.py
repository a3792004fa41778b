"""Install as users do, with build isolation and outside the checkout, then serve, produce and consume."""

import shutil
import sys
from types import SimpleNamespace

import pytest
from confluent_kafka import Consumer, Producer

from tests.install.shell import environment, serving, shell
from tests.support.pages import ROOT
from tests.support.ports import find_free_port
from tests.support.web import request

PYTHON = sys.executable
UV = f"{PYTHON} -m uv --quiet"
CODECS = ("gzip", "snappy", "lz4", "zstd")
VALUE = " ".join(f"record {number}" for number in range(10_000))
"""Longer than one block of snappy or LZ4."""
NEIGHBOURS = ("fastapi==0.115.12", "aiofile==3.12.3", "pytest==8.3.0")
"""Packages with upper bounds on our dependencies, and the oldest pytest that runs our own tests."""
LIBRARY_TESTS = ("tests/server/broker/runtime/test_async_fsync.py",)
"""Without these, an incompatible caio would go unnoticed, because the broker falls back to threads."""
FIXTURE_TEST = """
import pytest
from ottla.client import sync

@pytest.mark.ottla(secure=True, brokers=3)
def test_it(ottla_broker):
    with sync.Producer(**ottla_broker.client_config("ottla")) as producer:
        producer.send("t", b"x")
    assert len(ottla_broker.records("t")) == 1
"""


@pytest.fixture
def run(tmp_path):
    """Run a script in a directory that has a copy of the project in `source`, with `venv/bin` on the path."""
    products = shutil.ignore_patterns(".*", "build", "dist", "*.egg-info", "__pycache__", "ottla-data")
    shutil.copytree(ROOT, tmp_path / "source", ignore=products)
    return lambda script: shell(script, tmp_path, environment(tmp_path / "venv/bin"))


def assert_works(run, directory, build):
    """Every codec is compressed and decompressed by the installation, and by librdkafka."""
    shutil.rmtree(directory / "source")
    assert build in run("venv/bin/ottla --version")
    assert "127.0.0.1:" in run("ottla run -- printenv KAFKA_BOOTSTRAP_SERVERS")
    assert "ottla.testing.plugin" in run("grep -A1 pytest11 venv/lib/*/site-packages/ottla-*/entry_points.txt")
    words = [directory / "venv/bin/ottla", "serve", "--data", directory / "data", "--listen", "127.0.0.1:0"]
    http = f"127.0.0.1:{find_free_port()}"
    with serving([*words, "--http", http], environment()) as address:
        run(f"ottla ready -b {address} --timeout 60")
        for topic, sent in zip(CODECS, reversed(CODECS), strict=True):
            run(f"ottla topics create {topic} -c compression.type={topic} -b {address}")
            producer = Producer({"bootstrap.servers": address, "compression.type": sent})
            producer.produce(topic, VALUE)
            assert producer.flush(60) == 0
            run(f"echo last | ottla produce {topic} -b {address}")
            assert run(f"ottla consume {topic} --until end -b {address}").splitlines() == [VALUE, "last"]
        consumer = Consumer(
            {
                "bootstrap.servers": address,
                "group.id": "g",
                "group.protocol": "consumer",
                "auto.offset.reset": "earliest",
            }
        )
        consumer.subscribe([f"^({'|'.join(CODECS)})"])  # the broker matches this with RE2
        values = [message.value().decode() for message in consumer.consume(2 * len(CODECS), 60)]
        consumer.close()
        assert sorted(values) == sorted([VALUE, "last"] * len(CODECS))
        assert "zstd" in run(f"ottla topics list -b {address}")
        for path in ("/", "/topics/zstd", "/static/console.css", "/metrics"):
            assert request(SimpleNamespace(url=http), path).status == 200


@pytest.mark.parametrize(
    ("variables", "build"), [("", "pure"), pytest.param("OTTLA_COMPILE=1", "compiled", marks=pytest.mark.soak)]
)
def test_pip_compiles_a_git_url_and_fetches_mypy_only_on_request(run, tmp_path, variables, build):
    run("cd source && git init -q && git add . && git -c user.name=test -c user.email=test@localhost commit -qm test")
    run(f"{UV} venv --python {PYTHON} venv")
    log = run(f"{variables} {PYTHON} -m pip --python venv install -v --no-compile git+file://{tmp_path}/source 2>&1")
    assert ("Collecting mypy<" in log) == ("Collecting uvloop" in log) == (build == "compiled")
    assert_works(run, tmp_path, f"{build} build")


def test_uv_installs_the_sdist(run, tmp_path):
    run(f"{UV} build --python {PYTHON} --sdist --out-dir dist source && {UV} venv --python {PYTHON} venv")
    run(f"OTTLA_COMPILE=1 OTTLA_OPT_LEVEL=0 {UV} pip install --python venv dist/*.tar.gz")
    assert_works(run, tmp_path, "compiled build, Python 3.15")


def test_the_wheel_works_with_the_lowest_allowed_dependencies(run, tmp_path):
    run(f"{UV} venv --python {PYTHON} venv")
    run(f"cd source && {UV} pip install --python ../venv --resolution lowest-direct --group runtime --group compiled")
    run(f"{UV} pip install --python venv --no-deps {ROOT}/build/wheels/*.whl && {UV} pip check --python venv")
    run(f"{UV} pip install --python venv {' '.join(NEIGHBOURS)} && {UV} pip check --python venv")
    assert "Usage" in run("! ottla topics 2>&1")
    assert "no such option" in run("ottla topics list --wrong 2>&1 || true")
    (tmp_path / "test_it.py").write_text(FIXTURE_TEST)
    assert "1 passed" in run("pytest -q test_it.py")
    run(f"cd source && pytest -q -c /dev/null -pno:cacheprovider -o pythonpath=$PWD {' '.join(LIBRARY_TESTS)}")
    assert_works(run, tmp_path, "compiled build")


def test_the_fixture_works_with_the_oldest_pytest(run, tmp_path):
    run(f"{UV} venv --python {PYTHON} venv")
    run(f"{UV} pip install --python venv ./source pytest==7.3.2")
    (tmp_path / "test_it.py").write_text(FIXTURE_TEST)
    assert "1 passed" in run("pytest -q test_it.py")


def test_without_a_compiler_only_the_automatic_mode_installs_the_pure_build(run, tmp_path):
    leftover = tmp_path / "source/build/O2/lib/ottla/removed.py"
    leftover.parent.mkdir(parents=True)
    leftover.touch()
    run(f"{UV} venv --python {PYTHON} venv")
    install = f"OTTLA_OPT_LEVEL=2 CC=missing {UV} pip install --python venv ./source"
    assert "cannot compile, because no working C compiler" in run(f"! OTTLA_COMPILE=1 {install} 2>&1")
    run(f"OTTLA_COMPILE=auto {install}")
    assert not leftover.exists(), "a module of an earlier build would be packaged"
    assert "pure build" in run("venv/bin/ottla --version")
