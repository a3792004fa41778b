"""The alert rules and the dashboard's queries, evaluated by a real Prometheus that scrapes a broker."""

import json
import re
import subprocess
import time
from dataclasses import replace
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import pytest

from ottla.client import ClientProperties, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.common.config.mirror_mark import MirrorMark
from ottla.common.security.development import create_setup
from ottla.errors import KafkaStorageError
from tests.interop.brokers import OTTLA, ROOT
from tests.support.polling import wait_until
from tests.support.ports import find_free_port
from tests.support.process import launched, serving

CONTRIB = ROOT / "contrib/monitoring"
OPENER = build_opener(ProxyHandler({}))
LOSS_COUNTERS = {
    "OttlaJobsDiscarded": "ottla_share_group_discarded_records_total",
    "OttlaRecordsMissed": "ottla_consumergroup_missed_records_total",
}


def generate_traffic(address, properties, data):
    """Leave a group that is an hour behind, and a partition that fails with a storage error."""
    cluster = ClientProperties({**properties, "bootstrap.servers": address}).cluster_settings()
    with Admin(address, cluster=cluster) as admin:
        admin.create_topic("orders")
        admin.create_topic("broken")
        admin.create_topic("copy", configs={"ottla.mirror": MirrorMark("source", "topic").format()})
    with Producer(address, cluster=cluster) as producer:
        for _ in range(2):
            producer.send("orders", b"value", timestamp_ms=int(time.time() - 3600) * 1000)
    with Consumer(
        address, cluster=cluster, group="late", enable_auto_commit=True, auto_offset_reset="earliest"
    ) as consumer:
        consumer.subscribe("orders")
        consumer.next_record()
    segment = data / "broken-0" / f"{0:020}.log"
    segment.unlink(missing_ok=True)
    segment.mkdir()
    impatient = replace(cluster, api_timeout_ms=1000)
    with Consumer(address, cluster=impatient) as consumer, pytest.raises(KafkaStorageError):
        consumer.assign([TopicPartition("broken", 0)])
        consumer.seek(TopicPartition("broken", 0), 0)
        consumer.next_batch(timeout_ms=20_000)


@pytest.fixture
def prometheus(tmp_path):
    """Return a function that calls Prometheus' HTTP API."""
    setup, port = create_setup(tmp_path / "security", port=0), find_free_port(2)
    target, web = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(CONTRIB / "alerts.yml")],
        "scrape_configs": [{"job_name": "ottla", "static_configs": [{"targets": [target]}]}],
    }
    (tmp_path / "prometheus.yml").write_text(json.dumps(config))

    def get(path, **parameters):
        with OPENER.open(f"http://{web}/api/v1/{path}?{urlencode(parameters)}", timeout=30) as response:
            return json.load(response)["data"]

    serve = [OTTLA, "serve", "security/server.properties", "--data", "data", "--http", target]
    scrape = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={web}"]
    with serving(serve, cwd=tmp_path) as broker:
        generate_traffic(broker.address, setup.librdkafka, tmp_path / "data")
        with launched(scrape, cwd=tmp_path) as server:
            server.wait_for_output("Server is ready to receive web requests")
            yield get


def test_every_query_finds_data_and_the_right_alerts_start(prometheus):
    (group,) = wait_until(lambda: prometheus("rules")["groups"])
    # These find nothing here.
    tested_below = ("OttlaOperationHung", "OttlaSizeCapDeleting", "OttlaSamplesMissing", *LOSS_COUNTERS)
    rules = [rule for rule in group["rules"] if rule["name"] not in tested_below]
    without_thresholds = [re.sub(r" (==|<|>) [\d.]+$", "", rule["query"]) for rule in rules]
    panels = json.loads((CONTRIB / "grafana-dashboard.json").read_text())["panels"]
    charted = [target["expr"] for panel in panels for target in panel["targets"]]
    for template in without_thresholds + charted:
        query = template.replace("$instance", ".+").replace("$__rate_interval", "1m")
        wait_until(lambda query=query: prometheus("query", query=query)["result"], query)

    def active():
        return {alert["labels"]["alertname"]: alert["annotations"] for alert in prometheus("alerts")["alerts"]}

    wait_until(
        lambda: (
            {"OttlaConsumerBehind", "OttlaPartitionsOffline", "OttlaNotReady", "OttlaProblemPersists"}
            <= active().keys()
        )
    )
    assert active()["OttlaConsumerBehind"]["summary"].startswith("late is 1h")
    assert not {"OttlaTransactionHanging", "OttlaCertificateExpiring", "OttlaTransactionStuck"} & active().keys()


def check_firing(directory, alert, series, firing_by_minute, interval="1m"):
    """Let promtool evaluate the rules on `series`, which has the values of each in its notation."""
    query = f'count(ALERTS{{alertname=~"{alert}",alertstate="firing"}})'
    checks = [
        {"expr": query, "eval_time": f"{minute}m", "exp_samples": [{"value": 1}] if is_firing else []}
        for minute, is_firing in firing_by_minute.items()
    ]
    inputs = [{"series": name, "values": values.strip()} for name, values in series.items()]
    case = {"interval": interval, "input_series": inputs, "promql_expr_test": checks}
    (directory / "test.yml").write_text(json.dumps({"rule_files": [str(CONTRIB / "alerts.yml")], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", directory / "test.yml"], check=True, timeout=120)


def test_a_hang_that_comes_and_goes_raises_an_alert(tmp_path):
    """Each hang is too short for the alerts about outages and problems, and they are too rare to count as flapping."""
    series = {'ottla_problems{instance="b",kind="hang",severity="outage"}': "_ 1 stale _x7 1 stale"}
    series['up{instance="b",job="ottla"}'] = "1x30"
    check_firing(tmp_path, ".+", series, {0: False, 1: True, 9: True, 20: True, 30: False})


def test_an_alert_fires_when_the_samples_stop_and_before_the_others_resolve(tmp_path):
    """As on a full disk, not even a mark of staleness is stored. The first scrape is late, as after a reboot."""
    series = {'up{instance="b",job="ottla"}': "_ 1x9 _x29 1x9", 'ottla_ready{instance="b"}': "_ 0x9"}
    check_firing(
        tmp_path, "OttlaSamplesMissing", series, {0: False, 2: False, 11: False, 14: True, 35: True, 42: False}
    )
    check_firing(tmp_path, "OttlaNotReady", series, {14: True, 16: False})


def test_a_slow_scrape_is_not_taken_for_missing_samples(tmp_path):
    """A sample has the time at which its scrape began, but is stored up to 10 s later. So every evaluation of the
    rules may find the newest one over a minute old, and the false alert would inhibit all others."""
    rules = (CONTRIB / "alerts.yml").read_text()
    check = {"expr": re.search(r"absent_over_time.*", rules)[0], "eval_time": "70s", "exp_samples": []}
    case = {"interval": "1m", "input_series": [{"series": 'up{job="ottla"}', "values": "1"}]}
    (tmp_path / "test.yml").write_text(json.dumps({"tests": [case | {"promql_expr_test": [check]}]}))
    subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], check=True, timeout=120)


def test_restarts_that_no_scrape_sees_raise_an_alert_but_an_upgrade_and_its_rollback_do_not(tmp_path):
    series = {'process_start_time_seconds{instance="b",job="ottla"}': "1x9 2x9 3x9 4x99"}
    check_firing(tmp_path, "OttlaRestarting", series, {25: False, 31: True, 100: False})


def test_each_deletion_by_the_size_cap_raises_an_alert_also_the_first(tmp_path):
    """A scrape fails at minute 80, which must not make the counter look new an hour later."""
    series = {'ottla_log_cap_deleted_bytes_total{instance="b",topic="t"}': "_x10 5x69 stale 5x118 9x99"}
    check_firing(tmp_path, "OttlaSizeCapDeleting", series, {5: False, 11: True, 75: False, 140: False, 205: True})


@pytest.mark.parametrize(
    ("lost", "started", "firing_by_minute"),
    [
        ("_x99 1x79 stale 1x118 2x99", "0x399", {95: False, 100: True, 165: False, 240: False, 305: True}),
        ("_x99 0x99 1x99", "0x299", {105: False, 205: True}),
        ("1x199 stale _ 1x99", "0x199 12000x101", {195: False, 203: True, 285: False}),
    ],
    ids=["first and later", "only dead letters at first", "the same count after a restart"],
)
@pytest.mark.parametrize("alert", LOSS_COUNTERS)
def test_each_lost_record_raises_an_alert(tmp_path, alert, lost, started, firing_by_minute):
    series = {
        LOSS_COUNTERS[alert] + '{instance="b",job="ottla",consumergroup="g",topic="t"}': lost,
        'process_start_time_seconds{instance="b",job="ottla"}': started,
    }
    check_firing(tmp_path, alert, series, firing_by_minute)


def test_a_failed_backup_raises_an_alert_until_the_next_success_even_if_there_never_was_one(tmp_path):
    series = {
        'ottla_last_backup_timestamp_seconds{instance="b"}': "0x9 600x9",
        'ottla_backup_failure_timestamp_seconds{instance="b"}': "0x4 300x14",
    }
    check_firing(tmp_path, "OttlaBackupFailed", series, {2: False, 6: True, 12: False})


@pytest.mark.parametrize(
    ("ready", "up", "is_firing"),
    [
        pytest.param("1 1 1 0 " * 15, "1x59", True, id="not ready every minute"),
        pytest.param("1 1 stale _ " * 15, "1 1 0 0 " * 15, True, id="down every minute"),
        pytest.param("1x25 0 stale 1 1 " * 2, "1x25 1 0 1 1 " * 2, False, id="restarted twice"),
    ],
)
def test_only_a_broker_that_keeps_failing_counts_as_flapping(tmp_path, ready, up, is_firing):
    series = {'ottla_ready{instance="b",job="ottla"}': ready, 'up{instance="b",job="ottla"}': up}
    check_firing(tmp_path, "OttlaFlapping", series, {15: is_firing}, interval="15s")
