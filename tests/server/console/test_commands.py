"""The HTTP side of `ottla serve --http` and `ottla console`. The browser tests are in tests/interop/console."""

import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from urllib.parse import urljoin

import pytest

from ottla.client.sync import Admin, Producer
from ottla.server.console.app import ACTIONS, VIEWS
from ottla.testing import EmbeddedBroker
from tests.support.polling import wait_until
from tests.support.process import OTTLA, command, launched, refused, serving
from tests.support.web import FREE, csrf_token, request, serve_with_http, standalone_console

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with serve_with_http(tmp_path_factory.mktemp("data"), "--console-allow-host", "Kafka.example") as started:
        with Admin(started.address) as admin:
            admin.create_topic("1")
        yield started


def concrete(paths):
    return [re.sub(r"\{\w+\}", "1", path) for path in paths]


def test_metrics_and_health_accept_any_host_name(server):
    assert request(server, "/healthz", Host="pod").text == "ok\n"
    assert request(server, "/readyz", Host="pod").text == "ready\n"
    metrics = request(server, "/metrics", Host="pod")
    assert "version=0.0.4" in metrics.headers["Content-Type"]
    assert "kafka_topic_partition_current_offset" in metrics.text


@pytest.mark.parametrize(
    ("host", "status"),
    [("localhost:1", 200), ("[::1]:1", 200), ("kafka.example", 200), ("localhost.example", 403), ("[", 403)],
)
def test_host_header_is_checked(server, host, status):
    response = request(server, "/topics", Host=host)
    assert response.status == status
    assert "default-src 'none'" in response.headers["Content-Security-Policy"]


def test_actions_need_the_token_and_the_same_origin(server):
    token = csrf_token(server)
    for path in concrete(ACTIONS):
        assert request(server, path, {"csrf": "é"}).status == 403
        for origin in ("null", "http://127.0.0.1:1"):
            assert request(server, path, {"csrf": token}, Origin=origin).status == 403
    request(server, f"/topics/1/delete?confirm=1&csrf={token}")
    assert request(server, "/topics/1").status == 200
    assert request(server, "/topics-create", {"csrf": token, "name": "new"}, Origin=server.url).status == 303


@pytest.mark.parametrize("value", ["", "-1", "9" * 19, "9" * 5000, "%00%ff", "%C2%B2"], ids=lambda text: text[:20])
def test_bad_parameters_are_not_server_errors(server, value):
    names = ("page", "sort", "partition", "cursor", "where", "undecided", "from=time&at", "from=offset&at")
    paths = [f"{path}?{name}={value}" for path in ("/topics/1", "/topics/1/tail", "/topics") for name in names]
    paths += [f"{path}{value}" for path in ("/topics/", "/topics/1/records/0/", "/brokers/", "/groups/offsets?id=")]
    assert [path for path in paths if request(server, path).status >= 500] == []


def test_empty_forms_are_rejected(server):
    form = {"csrf": csrf_token(server)}
    assert [path for path in concrete(ACTIONS) if request(server, path, form).status not in (400, 404)] == []


def test_read_only_console_refuses_every_action_and_stops_cleanly(server):
    with standalone_console(server.address, "--read-only") as console:
        assert "Produce record" not in request(console, "/topics/1").text
        for path in concrete(ACTIONS):
            assert "This console is read-only" in request(console, path).text
        console.process.terminate()
        assert console.process.wait(20) == 0


def test_a_console_with_a_login_of_its_own_needs_its_token():
    with EmbeddedBroker(secure=True) as broker:
        broker.create_topic("salaries")
        login = [f"-X{name}={value}" for name, value in broker.client_config().items()]
        with standalone_console(broker.address, *login) as console:
            for path in ("/topics", "/topics?token=", "/topics?token=%C3%A9", "/topics-create"):
                assert request(console, path).status == 403
            page = request(console, f"/topics?token={console.token}")
            assert "salaries" in page.text and console.token not in page.text
            cookie = page.headers["Set-Cookie"].partition(";")[0]
            assert [request(console, "/topics", Cookie=one).status for one in (cookie, cookie + "x")] == [200, 403]
        with standalone_console(broker.address, *login, "--allow-anonymous") as console:
            assert "salaries" in request(console, "/topics").text


def test_console_is_refused_off_loopback_without_a_login(tmp_path):
    with serve_with_http(tmp_path, "--http", "0.0.0.0:0") as server:
        assert [request(server, path).status for path in ("/", "/metrics", "/readyz")] == [403, 200, 200]
        code, message = refused([*OTTLA, "console", "-b", server.address, "--listen", "0.0.0.0:0"])
        assert code == 2
        assert "--allow-anonymous" in message
    flags = ("--http", "0.0.0.0:0", "--console-allow-anonymous", "--console", "read-only")
    with serve_with_http(tmp_path, *flags) as server:
        assert [request(server, path).status for path in ("/", "/topics-create")] == [200, 403]


@pytest.mark.parametrize("service", ["console", "registry"])
def test_a_forwarded_request_needs_a_login_or_the_services_own_option(tmp_path, service):
    def statuses(url, path):
        headers = ({}, {"X-Forwarded-For": "192.0.2.1"})
        return [request(SimpleNamespace(url=url), path, **one).status for one in headers]

    with serve_with_http(tmp_path, "--registry", FREE, f"--{service}-allow-anonymous") as server:
        urls = {"console": server.url, "registry": server.wait_for_output(r"registry on (\S+)\n")[1]}
        for name, url in urls.items():
            assert statuses(url, "/schemas") == [200, 200 if name == service else 403]
        assert statuses(server.url, "/readyz") == [200, 200]
        for flags, status in (([], 403), (["--allow-anonymous"], 200)):
            with launched([*OTTLA, service, "-b", server.address, "--listen", FREE, *flags]) as alone:
                assert statuses(alone.wait_for_output(r" on (\S+)\n")[1], "/schemas") == [200, status]


def test_both_consoles_log_a_successful_resend(server):
    with Producer(server.address) as producer:
        producer.send("resent", b"v")
    with standalone_console(server.address) as alone:
        for count, console in enumerate((server, alone), 1):
            form = {"csrf": csrf_token(console), "target": "resent", "action": "send"}
            job = urljoin("/topics/resent/resend", request(console, "/topics/resent/resend", form).headers["Location"])
            wait_until(
                lambda it=console, job=job: 'data-phase="ready"' in request(it, job).text, "the search has ended"
            )
            request(console, job, form)
            line = f"INFO ottla.server.console: a visitor resent {count} of {count} records"
            wait_until(lambda it=console, line=line: line in it.printed, "the result is logged")


def test_console_reaches_a_broker_that_advertises_another_address(server, tmp_path):
    with serve_with_http(tmp_path, settings={"advertised.listeners": f"PLAINTEXT://{server.address}"}) as mapped:
        assert "No topics" in request(mapped, "/topics").text
        assert str(tmp_path) in request(mapped, "/brokers").text


def test_every_page_needs_a_login_if_there_is_a_sasl_listener(tmp_path):
    settings = {
        "listeners": f"SASL_PLAINTEXT://{FREE},PLAINTEXT://{FREE}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "ottla.scram.initial.users": "SCRAM-SHA-256=[name=ann,password=secret]",
    }
    with (
        serve_with_http(tmp_path, settings=settings) as server,
        standalone_console(server.address, "-X", "security.protocol=sasl_plaintext") as standalone,
    ):
        for console in (server, standalone):
            for path in concrete([*VIEWS, *ACTIONS]):
                assert urljoin(path, request(console, path).headers["Location"]).startswith("/login")
            form = {"user": "ann", "password": "secret", "mechanism": "SCRAM-SHA-256"}
            response = request(console, "/login?next=//other.example", form | {"csrf": csrf_token(console, "/login")})
            assert response.headers["Location"] == "./"
            cookie, _, attributes = response.headers["Set-Cookie"].partition(";")
            assert "HttpOnly" in attributes
            assert request(console, "/topics", Cookie=cookie).status == 200
            request(console, "/logout", {"csrf": csrf_token(console, Cookie=cookie)}, Cookie=cookie)
            assert request(console, "/topics", Cookie=cookie).status == 303


def test_unusable_http_address_fails_before_data_is_touched(server, tmp_path):
    for address, expected, text in (("9080", 2, "HOST:PORT"), (server.address, 1, "the port is in use")):
        code, message = refused([*command(tmp_path / "data"), "--http", address])
        assert (code, text in message) == (expected, True)
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL])
def test_http_process_is_restarted_and_ends_with_the_broker(tmp_path, stop):
    with serve_with_http(tmp_path) as server:
        os.kill(int(subprocess.check_output(["pgrep", "-P", str(server.process.pid)])), signal.SIGKILL)
        assert request(server, "/readyz").status == 200
        server.process.send_signal(stop)
        assert server.process.wait(20) == (0 if stop == signal.SIGTERM else -stop)
        with pytest.raises(ConnectionError):
            for _ in range(100):
                request(server, "/healthz")
                time.sleep(0.1)


def child_of(pid):
    return int(subprocess.check_output(["pgrep", "-P", str(pid)]))


def is_running(pid):
    """An orphan stays a zombie where no init process collects it."""
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False).stdout
    return state.strip()[:1] not in ("", "Z")


def test_probes_do_not_depend_on_the_process_of_the_pages(tmp_path):
    with serve_with_http(tmp_path) as server, ThreadPoolExecutor(1) as thread:
        assert request(server, "/topics").status == 200
        pages = child_of(child_of(server.process.pid))
        os.kill(pages, signal.SIGSTOP)  # as busy as it can be
        try:
            page = thread.submit(request, server, "/topics")
            assert [request(server, path).status for path in ("/healthz", "/readyz", "/metrics")] == [200] * 3
            assert not page.done()
        finally:
            os.kill(pages, signal.SIGKILL)
        assert page.result().status in (503, 200)  # 200 if it arrived only now
        wait_until(lambda: "the console's process exited" in server.printed)
        assert request(server, "/topics").status == 200
        pages = child_of(child_of(server.process.pid))
        server.process.kill()
        wait_until(lambda: not is_running(pages))


def test_nothing_is_imported_without_http(tmp_path):
    arguments = [sys.executable, "-X", "importtime", *command(tmp_path / "data")[1:]]
    with serving(arguments) as broker:
        assert not re.search("ottla.server.console|starlette|uvicorn|jinja2|prometheus", broker.printed)
