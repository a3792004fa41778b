"""`ottla host` under another root, with stand-ins for other programs. tests/install/test_host.py has a real host."""

import hashlib
import io
import json
import re
import shlex
import shutil
import sys
import tarfile
from datetime import UTC, datetime
from pathlib import Path
from socketserver import StreamRequestHandler, TCPServer
from subprocess import CompletedProcess
from threading import Thread

import pytest
import yaml

from ottla.cli.commands.host import command
from ottla.cli.commands.host.alerts import RULES
from ottla.cli.commands.host.history import Origin, find_candidates
from ottla.cli.commands.host.machine import ADMIN_LOGIN, CHAIN, KEY, SERVICE_UNIT, SETTINGS, Machine
from ottla.cli.commands.host.renewal_script import RENEWAL_SCRIPT
from ottla.cli.commands.host.repository import Snapshot
from ottla.cli.commands.host.rollback import find_dynamic_settings
from ottla.client.config.properties import ClientProperties
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.properties import read_properties
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.broker.security.credentials import create_initial_users
from tests.cli.harness import Ottla
from tests.cli.json_shapes import misfit
from tests.install import mail_server
from tests.server.broker.metadata.harness import start
from tests.support.process import started
from tools.reference.commands import example_lines, leaf_commands
from tools.reference.json_shapes import SHAPES

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the commands are for Debian")

INIT = "init kafka.example.com --tls-cert fullchain.pem --tls-key privkey.pem --tls-ca ca.pem"
PROMETHEUS = "/etc/prometheus/prometheus.yml"
RENEW = "certificate --tls-cert new.pem --tls-key new.key"
AUTHORITY = create_authority()
ALERTMANAGER = "/etc/prometheus/alertmanager.yml"
META = "/var/lib/ottla/meta.properties"
SNAPSHOTS = [
    {"short_id": "bbbbbbbb", "time": "2026-05-04T03:00:00.123456789Z", "hostname": "old", "tags": ["ottla"]},
    {"short_id": "aaaaaaaa", "time": "2026-05-04T04:00:00+02:00", "hostname": "old", "tags": ["ottla"]},
    {"short_id": "cccccccc", "time": "2026-05-05T03:00:00Z", "hostname": "old", "tags": ["ottla", "failed"]},
]


class Host(Machine):
    """Its repository has backups of the cluster `old`. Ctrl-C strikes after `steps_left` programs and chowns."""

    def __init__(self, root, ottla):
        super().__init__(root)
        self.ottla, self.is_running, self.steps_left, self.commands = ottla, False, -1, []
        self.saved = {SETTINGS: "log.retention.hours=-1", "/etc/prometheus/ottla-alerts.yml": "", PROMETHEUS: "saved"}
        self.cluster_ids = {"aaaaaaaa": "old", "bbbbbbbb": "old"}
        self.backed_up = {}  # by snapshot, the data directory of a real broker
        self.advertised, self.unknown_names, self.job_states = None, [], []
        self.restore_outcome = 0, "restored"
        for name in (SERVICE_UNIT, PROMETHEUS, "/opt/ottla/share/ottla/alerts.yml", "/var/lib/other"):
            self.put(name, "example")

    def __call__(self, line, stdin=b""):
        return self.ottla("host", *shlex.split(line), stdin=stdin)

    def put(self, name, text):
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).write_text(text)

    def files(self):
        return {path: path.read_text() for path in self.path("/").rglob("*") if path.is_file()}

    def public_text(self):
        return "".join(text for path, text in self.files().items() if path.stat().st_mode & 0o004)

    def take_step(self, *_, **__):
        self.steps_left -= 1
        if self.steps_left == -1:
            raise KeyboardInterrupt

    def require_program(self, program):
        pass

    def fetch_metadata(self, snapshot, target):
        if snapshot in self.backed_up:
            shutil.copytree(self.backed_up[snapshot], target)
        elif snapshot in self.cluster_ids:
            (target / "__cluster_metadata-0").mkdir(parents=True)
            (target / "meta.properties").write_text(f"version=1\nnode.id=1\ncluster.id={self.cluster_ids[snapshot]}")

    def ran(self, text):
        return [words for words, _ in self.commands if text in words]

    def attempt(self, *words, environment=None, is_quiet=True):
        self.take_step()
        self.commands.append((" ".join(words), environment))
        code, out = 0, b""
        match words:
            case ("systemctl", "is-active", "ottla-backup") if self.job_states:
                code, out = 3, self.job_states.pop(0)
            case ("systemctl", "is-active", _):
                code = 0 if self.is_running else 3
            case ("systemctl", verb, "ottla") if verb == "restart" or (verb == "start" and not self.advertised):
                self.advertised = BrokerConfig.from_properties(self.read_properties(SETTINGS)).advertised_listeners[0]
            case (_, "cluster", *options):
                code = 3 if "-b" not in options and self.advertised.host in self.unknown_names else 0
                out = json.dumps({"brokers": [{"host": self.advertised.host, "port": self.advertised.port}]}).encode()
            case ("dpkg-query", *_):
                out = f" {PROMETHEUS} {hashlib.md5(b'example').hexdigest()}\n".encode()
            case ("restic", "snapshots", *_):
                out = json.dumps(SNAPSHOTS).encode()
            case ("restic", "ls", *_):
                out = b"/etc\n/var/lib/ottla-backup/ottla-backup.json\n"
            case ("restic", "dump", *_, "/etc"):
                out = pack(self.saved)
            case ("restic", "dump", *_, snapshot, _):
                out = json.dumps({"cluster_id": self.cluster_ids[snapshot]}).encode()
            case ("restic", "restore", _, snapshot, "--include=meta.properties", *_, target):
                self.fetch_metadata(snapshot, Path(target, "backup"))
            case ("restic", "restore", *_, target):
                Path(target).mkdir(exist_ok=True)
            case (_, "backup", "restore", backup, *_):
                self.put(META, f"cluster.id=old\n#{backup}")
                code, state = self.restore_outcome
                self.put("/var/lib/ottla/ottla-backup-state", state)
        return CompletedProcess(words, code, out, b"")


def pack(files):
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as archive:
        for name, text in files.items():
            member = tarfile.TarInfo(name.lstrip("/"))
            member.size = len(text)
            archive.addfile(member, io.BytesIO(text.encode()))
    return packed.getvalue()


@pytest.fixture
def host(tmp_path, monkeypatch, capsys):
    host = Host(tmp_path / "root", Ottla(capsys, monkeypatch))
    monkeypatch.setattr(command, "Machine", lambda: host)
    monkeypatch.setattr(shutil, "chown", host.take_step)
    monkeypatch.chdir(tmp_path)
    pair = issue_certificate(AUTHORITY, "broker", ["kafka.example.com", "kafak.example.com", "::1"])
    Path("ca.pem").write_text(AUTHORITY.certificate)
    Path("ca.key").write_text(AUTHORITY.key)
    Path("fullchain.pem").write_text(pair.certificate)
    Path("privkey.pem").write_text(pair.key)
    Path("restic.env").write_text("# mine\nRESTIC_REPOSITORY=/far-away\r\nexport RESTIC_PASSWORD='open $esame'\n")
    return host


@pytest.fixture
def smtp():
    """The address of a mail server."""

    class Handler(StreamRequestHandler):
        def handle(self):
            with self.connection.makefile("rwb") as stream:
                mail_server.converse(stream)

    with TCPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"127.0.0.1:{server.server_address[1]}"
        server.shutdown()


def check_refused(host, line, reason, stdin=b""):
    before = host.files()
    done = host(line, stdin)
    assert done.code in (1, 2)
    assert reason in done.err
    assert "esame" not in done.err
    assert host.files() == before


def test_the_examples_work_and_print_the_promised_json(host, smtp, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", "ca.pem")
    commands = dict(leaf_commands())
    for verb in ("init", "certificate", "alerts", "snapshots", "restore", "backup"):
        host.is_running = verb == "backup"
        host.saved = {}
        (line,) = example_lines(commands[f"host {verb}"])
        done = host(line.removeprefix("ottla host").replace("smtp.example.com:465", smtp) + " --json", b"sesame")
        assert (done.code, "warning" in done.err) == (0, False), done.err
        assert misfit(SHAPES[f"host {verb}"], json.loads(done.out)) is None
    visible = host.public_text() + str([words for words, _ in host.commands])
    assert not [secret for secret in ("esame", "password=", "PRIVATE KEY") if secret in visible]


@pytest.mark.parametrize("name", ["kafka.example.com", "::1"])
def test_a_new_broker_has_valid_settings_and_tls_for_its_registry(host, name):
    assert host(INIT.replace("kafka.example.com", name)).code == 0
    config = BrokerConfig.from_properties(read_properties(host.path(SETTINGS)))
    assert (config.warnings, config.boolean("ottla.registry.tls")) == ([], True)
    assert ClientProperties(read_properties(host.path("/etc/ottla/admin.properties"))).cluster_settings().connection.ssl


def test_the_password_in_the_settings_can_be_replaced_by_one_with_punctuation(host):
    host(INIT)
    first = read_properties(host.path("/etc/ottla/admin.properties"))["sasl.password"]
    host.put(SETTINGS, host.path(SETTINGS).read_text().replace(first, "open, [sesame]"))
    metadata = start()
    run_to_completion(create_initial_users(metadata, read_properties(host.path(SETTINGS))["ottla.scram.initial.users"]))
    assert list(metadata.view.scram_users) == ["admin"]


def test_a_broker_at_its_default_size_cap_can_be_restored_on_a_disk_of_the_same_size(host, monkeypatch):
    usage = shutil.disk_usage(".")._replace(free=100 * 10**9)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    host(INIT)
    largest_backup = 1.1 * int(read_properties(host.path(SETTINGS))["ottla.log.max.total.bytes"])
    assert 2 * largest_backup < usage.free


def test_a_new_broker_blocks_at_its_size_cap_and_says_so(host):
    result = host(f"{INIT} --max-bytes 5000000000")
    assert read_properties(host.path(SETTINGS))["ottla.size.cap.policy"] == "block"
    assert "above 5.0 GB, the broker refuses new records" in result.err


@pytest.mark.parametrize("steps", range(2, 17, 2))
def test_an_interrupted_init_is_repeated_with_the_same_password(host, steps):
    host.steps_left = steps
    assert host(INIT).code == 130
    assert "password" not in host.public_text()
    assert host(INIT).code == 0
    password = read_properties(host.path("/etc/ottla/admin.properties"))["sasl.password"]
    assert password in host.path(SETTINGS).read_text()


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("kafka.example.com", "other.example.com", "not valid for 'other.example.com'"),
        ("kafka.example.com", "kafka.example.com:9092", "without a port"),
        ("--tls-ca ca.pem", "", "--tls-ca"),
        ("privkey.pem", "ca.key", "key"),
    ],
)
def test_a_certificate_that_clients_would_reject_is_refused(host, old, new, reason):
    check_refused(host, INIT.replace(old, new), reason)


def test_a_swapped_certificate_and_key_are_refused(host):
    swapped = INIT.replace("fullchain.pem --tls-key privkey.pem", "privkey.pem --tls-key fullchain.pem")
    check_refused(host, swapped, "--tls-key: fullchain.pem has no private key")


def test_one_file_may_have_both_the_certificate_and_its_key(host):
    Path("both.pem").write_text(Path("fullchain.pem").read_text() + Path("privkey.pem").read_text())
    assert host(INIT.replace("fullchain.pem", "both.pem").replace("privkey.pem", "both.pem")).code == 0


@pytest.mark.parametrize("file", [SETTINGS, "/etc/ottla/privkey.pem", "/etc/ottla/admin.properties", META])
def test_init_leaves_an_existing_broker_alone(host, file):
    host.put(file, "")
    check_refused(host, INIT, "has data" if file == META else file)


def init_with_a_typo(host):
    host.unknown_names = ["kafak.example.com"]
    done = host(INIT.replace("kafka.", "kafak."))
    host.put(META, "")
    return done


def test_a_name_at_which_the_login_fails_is_a_doubt(host):
    done = init_with_a_typo(host)
    assert (done.code, "cannot log in at kafak" in done.err, "runs at" in done.err) == (1, True, False)


def test_a_confirmed_init_needs_no_login(host):
    """A script may set up the host before its DNS record."""
    host.unknown_names = ["kafka.example.com"]
    assert host(f"{INIT} --no-strict").code == 0


@pytest.mark.parametrize("steps", [-1, *range(1, 18, 2)])
def test_repeating_init_corrects_a_mistyped_name_even_after_an_interruption(host, steps):
    init_with_a_typo(host)
    password = host.read_properties(ADMIN_LOGIN)["sasl.password"]
    host.steps_left = steps
    host(INIT)
    assert "runs at kafka.example.com:9092" in host(INIT).err
    assert (host.advertised.host, len(host.ran("restart ottla"))) == ("kafka.example.com", 1)
    for file in (SETTINGS, ADMIN_LOGIN):
        assert ("kafak" in host.read(file), password in host.read(file)) == (False, True)


@pytest.mark.parametrize("file", [SETTINGS, ADMIN_LOGIN])
def test_an_edited_file_is_not_replaced_for_another_name(host, file):
    init_with_a_typo(host)
    host.put(file, host.read(file) + "# mine")
    check_refused(host, INIT, "edit its settings and run `systemctl restart ottla`")


def test_init_brings_back_a_login_that_was_moved_away(host):
    host(INIT)
    login = host.read(ADMIN_LOGIN)
    host.path(ADMIN_LOGIN).unlink()
    assert (host(INIT).code, host.read(ADMIN_LOGIN)) == (0, login)


def issue_renewal(authority=AUTHORITY, name="kafka.example.com", days=90, key=None):
    pair = issue_certificate(authority, "renewed", [name], days=days)
    Path("new.pem").write_text(pair.certificate)
    Path("new.key").write_text(key or pair.key)
    return pair


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ({"key": AUTHORITY.key}, "matches the private key"),
        ({"name": "other.example.com"}, "not valid for 'kafka.example.com'"),
        ({"days": -1}, "expired"),
        ({"authority": create_authority("other")}, "issuer"),
    ],
)
def test_a_bad_renewal_is_not_copied(host, fault, reason):
    host(INIT)
    issue_renewal(**fault)
    check_refused(host, RENEW, reason)


@pytest.mark.parametrize("key", ["ca.key", "missing.key"])
def test_a_refused_renewal_raises_an_alert_until_one_succeeds(host, key):
    def days_left(alert):
        return (datetime.fromisoformat(re.search(r"--end=(\S+)", alert)[1]) - datetime.now(UTC)).days

    host(INIT)
    host.put(RULES, "")
    issue_renewal()
    check_refused(host, RENEW.replace("new.key", key), key)
    assert host(RENEW).code == 0
    raised, ended = host.ran("alertname=OttlaRenewalRefused")
    assert key in raised
    assert days_left(ended) < 0 < days_left(raised)


@pytest.mark.parametrize("name", ["ssl.ca.location", "ssl.truststore.location", "ssl.ca.pem"])
def test_a_renewal_is_checked_with_the_trust_store_of_the_administrator(host, name):
    host(INIT)
    other = create_authority("other")
    Path("other.pem").write_text(other.certificate)
    value = "other.pem " if name.endswith("location") else other.certificate.replace("\n", r"\n")
    host.put(ADMIN_LOGIN, f"{name}={value}")
    issue_renewal()
    check_refused(host, RENEW, "issuer")
    issue_renewal(other)
    assert host(RENEW).code == 0


def test_a_renewal_does_not_depend_on_alertmanager(host, monkeypatch):
    host(INIT)
    host.put(RULES, "")
    issue_renewal()
    monkeypatch.setattr(Host, "attempt", Machine.attempt)
    monkeypatch.setenv("PATH", str(host.path("/empty")))
    refused, done = host(RENEW.replace("new.key", "ca.key")), host(RENEW)
    assert "cannot raise the alert" in refused.err
    assert "matches the private key" in refused.err
    assert (done.code, "warning" in done.err) == (0, False)


@pytest.mark.slow
def test_a_rollback_does_not_take_the_mark_of_a_restore_for_a_setting(host, tmp_path):
    host.put(SETTINGS, "")
    backup = str(tmp_path / "backup")
    with started(tmp_path / "original", "ottla.topics=orders:ottla.required.groups=billing"):
        assert host.ottla("backup", "create", backup, "--data", str(tmp_path / "original")).code == 0
    assert host.ottla("backup", "restore", backup, "--in-place").code == 0
    with started(tmp_path / "backup"):
        found = find_dynamic_settings([str(host.path(SETTINGS)), "--state-dir", backup])
    assert found == ["ottla.required.groups of topic orders"]


def test_a_rollback_does_not_assume_that_missing_metadata_has_no_settings(host):
    host.put(SETTINGS, "")
    assert find_dynamic_settings([str(host.path(SETTINGS)), "--state-dir", str(host.path("/var/lib/ottla"))]) is None


@pytest.mark.parametrize("is_edited", [False, True])
def test_a_renewal_from_other_files_replaces_the_script_unless_it_was_edited(host, is_edited):
    host(INIT)
    script = host.read(RENEWAL_SCRIPT)
    host.put(RENEWAL_SCRIPT, script.replace("exec ", "systemctl reload nginx\nexec ") if is_edited else script)
    pair = issue_renewal()
    done = host(RENEW)
    assert (done.code, host.read(CHAIN), host.read(KEY)) == (0, pair.certificate, pair.key)
    assert (f"host certificate --tls-cert {Path.cwd()}/new.pem" in host.read(RENEWAL_SCRIPT)) == (not is_edited)
    assert ("the next renewal will use other files" in done.err) == is_edited


SCRIPT_OF_0_14_0 = """\
#!/bin/sh -e
# Gives the broker its renewed certificate, which it loads without a restart.
if /opt/ottla/bin/ottla host certificate --help >/dev/null 2>&1; then
  exec /opt/ottla/bin/ottla host certificate --tls-cert {0}/new.pem --tls-key {0}/new.key
fi
"""


@pytest.mark.parametrize(("folder", "is_outdated"), [("/root/old", True), (None, False), ('"$RENEWED_LINEAGE"', False)])
def test_a_script_that_stays_gets_a_warning_only_if_it_names_other_files(host, folder, is_outdated):
    host(INIT)
    host.put(RENEWAL_SCRIPT, SCRIPT_OF_0_14_0.format(folder or Path.cwd()))
    issue_renewal()
    done = host(RENEW)
    assert (done.code, "move it away and repeat this command" in done.err) == (0, is_outdated)

    host.path(RENEWAL_SCRIPT).unlink()
    assert "warning" not in host(RENEW).err
    assert f"--tls-cert {Path.cwd()}/new.pem" in host.read(RENEWAL_SCRIPT)


def test_a_restore_names_a_certificate_that_would_fail_the_start(host):
    host(INIT)
    host.saved = {CHAIN: issue_renewal().certificate}
    host.path(CHAIN).unlink()
    done = host("restore restic.env")
    assert (done.code, "matches the private key. Before the start, run: ottla host cert" in done.err) == (0, True)
    assert host(RENEW).code == 0


@pytest.mark.parametrize("state", ["restored", "incomplete restore"])
def test_the_restore_of_a_backup_with_a_gap_is_finished_and_fails(host, state):
    host.restore_outcome = 1, state
    done = host("restore restic.env")
    assert (done.code, "the backup lacks records" in done.err) == (1, state == "restored")
    assert ("systemctl enable --now ottla" in done.err) == (state == "restored")


def test_a_mail_password_stays_text(host, smtp):
    password = '"a": \\ #\'{{ü😀'
    host.put(SETTINGS, "ottla.http.address=:1234\nottla.http.tls=true")
    assert host(f"alerts ann@example.com --smtp {smtp} --smtp-user no", password.encode()).code == 0
    written = yaml.safe_load(host.path("/etc/prometheus/alertmanager.yml").read_bytes())["global"]
    assert (written["smtp_auth_username"], written["smtp_auth_password"]) == ("no", password)
    (job,) = yaml.safe_load(host.path(PROMETHEUS).read_text())["scrape_configs"]
    assert (job["scheme"], job["static_configs"]) == ("https", [{"targets": ["127.0.0.1:1234"]}])


def test_alerts_need_a_working_login_and_an_unused_prometheus(host, smtp, monkeypatch):
    monkeypatch.setitem(mail_server.REPLIES, "AUTH", "535 wrong password")
    host.put(SETTINGS, "ottla.http.address=:1234")
    line = f"alerts ann@example.com --smtp {smtp} --smtp-user ann"
    host.put(PROMETHEUS, "mine")
    check_refused(host, line, PROMETHEUS, b"sesame")
    host.put(PROMETHEUS, "example")
    assert "wrong password" in host(line, b"sesame").err
    assert not host.path(ALERTMANAGER).exists()


@pytest.mark.parametrize("password", [b"wrong", b""])
def test_a_failed_login_leaves_no_port_open(host, smtp, monkeypatch, password):
    monkeypatch.setitem(mail_server.REPLIES, "AUTH", "535 wrong password")
    host.put(SETTINGS, "ottla.http.address=:1234")
    assert host(f"alerts ann@example.com --smtp {smtp} --smtp-user ann", password).code
    assert "127.0.0.1:9090" in host.read("/etc/default/prometheus")
    assert "127.0.0.1:9093" in host.read("/etc/default/prometheus-alertmanager")
    assert host.ran("restart prometheus prometheus-alertmanager")


def test_the_mail_server_is_checked_with_the_greeting_of_alertmanager(host, smtp, monkeypatch):
    monkeypatch.setattr("socket.getfqdn", lambda: "vm1.example.com")
    host.put(SETTINGS, "ottla.http.address=:1234")
    line = f"alerts ann@example.com --smtp {smtp}"
    host(line)
    text = host.read(ALERTMANAGER)
    assert yaml.safe_load(text)["global"]["smtp_hello"] == "vm1.example.com"

    assert (host(line).code, host.read(ALERTMANAGER)) == (0, text)
    assert len(set(host.ran("alertname=Trial"))) == 2

    host.put(ALERTMANAGER, text.replace("vm1.example.com", "localhost"))
    check_refused(host, line, "need a full host name")


def test_another_clusters_repository_gets_no_backup(host):
    host.is_running = True
    host.put(META, "cluster.id=new")
    check_refused(host, "backup restic.env", "ottla host restore")
    assert "ottla-backup.timer" not in str(host.commands)


def test_the_backups_continue_after_a_restore_that_passed_over_an_empty_broker(host):
    host.cluster_ids["bbbbbbbb"] = "empty"
    assert host("restore restic.env --snapshot aaaaaaaa").code == 0
    host.is_running = True
    assert host("backup").code == 0


@pytest.mark.parametrize("location", ["s3.example.com/without-a-scheme", "local:/mnt/not-mounted"])
def test_a_repository_on_the_hosts_own_disk_draws_a_warning(host, location):
    host.is_running = True
    host.put(META, "cluster.id=old")
    host.put(f"{location.removeprefix('local:')}/config", "")
    Path("restic.env").write_text(f"RESTIC_REPOSITORY={location}\nRESTIC_PASSWORD=sesame")
    assert "would be lost with" in host("backup restic.env").err


def test_restic_gets_the_variables_as_the_nightly_job_does(host, monkeypatch):
    monkeypatch.setenv("ONLY_IN_THE_SHELL", "1")
    host("snapshots restic.env")
    ((_, variables),) = host.commands
    assert (variables["RESTIC_REPOSITORY"], variables["RESTIC_PASSWORD"]) == ("/far-away", "open $esame")
    assert "ONLY_IN_THE_SHELL" not in variables


@pytest.mark.parametrize(("text", "value"), [(r""" "it's \$5 \"\\\a" """, "it's $5 \"\\\\a"), ("a#b=/+ü", "a#b=/+ü")])
def test_a_password_may_have_any_character(host, text, value):
    Path("restic.env").write_text(f"RESTIC_REPOSITORY=/far-away\nRESTIC_PASSWORD={text.strip()}", encoding="utf-8")
    assert host("snapshots restic.env").code == 0
    assert host.commands[0][1]["RESTIC_PASSWORD"] == value


@pytest.mark.parametrize("text", [b"'sesame' # new", b"sesame # new", b'"$(cat sesame)"', b"$sesame", b"~/sesame"])
def test_a_value_that_systemd_and_a_shell_read_differently_is_refused(host, text):
    Path("restic.env").write_bytes(b"RESTIC_REPOSITORY=/far-away\nRESTIC_PASSWORD=" + text)
    check_refused(host, "snapshots restic.env", "line 2")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "latin-1"])
def test_an_encoding_that_systemd_cannot_read_is_named(host, encoding):
    Path("restic.env").write_text("RESTIC_REPOSITORY=/far-away\nRESTIC_PASSWORD='sesame ü'", encoding=encoding)
    check_refused(host, "snapshots restic.env", "UTF-8")


@pytest.mark.parametrize("steps", range(0, 31, 2))
def test_an_interrupted_restore_of_the_latest_success_is_repeated(host, steps):
    host.steps_left = steps
    assert host("restore restic.env").code == 130
    assert host("restore restic.env").code == 0
    assert "bbbbbbbb" in host.path(META).read_text()
    assert {name: host.path(name).read_text() for name in host.saved} == host.saved
    assert not list(host.path("/var/lib/ottla-fetched").iterdir())


@pytest.mark.parametrize(
    ("history", "candidates"),
    [
        ("first first first", [2]),
        ("first first restored restored", [3]),
        ("first empty restored", [2]),
        ("first empty empty", [0, 2]),
        ("first empty first", [2, 1]),
        ("first first restored first first", [2, 4]),
        ("first first restored first restored", [4, 3]),
        ("first first restored empty", [2, 3]),
    ],
)
def test_the_broker_in_service_comes_before_the_copies_that_no_restore_has_replaced(history, candidates):
    """A backup is taken each second, and the restore is between the second and the third."""
    known = {"first": Origin("c", b"1", 0), "empty": Origin("c", b"2", 0), "restored": Origin("c", b"1", 2500)}
    origins = {
        Snapshot(str(number), datetime.fromtimestamp(number + 1, UTC), "host"): known[name]
        for number, name in enumerate(history.split())
    }
    assert [int(one.id) for one in find_candidates(origins)] == candidates


def test_the_backup_of_an_emptied_broker_is_restored_only_by_its_id(host):
    host.cluster_ids["bbbbbbbb"] = "empty"
    check_refused(host, "restore restic.env", "bbbbbbbb, does not continue aaaaaaaa")
    check_refused(host, "restore restic.env", "`--snapshot bbbbbbbb` if it was intended")
    assert host("restore restic.env --snapshot bbbbbbbb").code == 0


@pytest.mark.parametrize(("clusters", "is_mixed"), [("old empty", True), ("old old", False)])
def test_backups_of_different_copies_raise_an_alert_without_failing(host, clusters, is_mixed):
    host.put(RULES, "")
    host.cluster_ids = dict(zip(host.cluster_ids, clusters.split(), strict=False))
    done = host("snapshots restic.env --alert")
    (alert,) = host.ran("alertname=OttlaBackupsMixed")
    assert (done.code, "different copies" in done.err, "different copies" in alert) == (0, is_mixed, is_mixed)


@pytest.mark.parametrize("snapshot", ["aaaaaaaa", "bbbbbbbb"])
def test_metadata_that_cannot_be_fetched_neither_raises_nor_ends_the_alert(host, snapshot):
    host.put(RULES, "")
    del host.cluster_ids[snapshot]
    done = host("snapshots restic.env --alert")
    assert (done.code, "cannot read the metadata" in done.err) == (0, True)
    assert not host.ran("alertname=OttlaBackupsMixed")


@pytest.mark.slow
def test_the_backup_of_a_replaced_host_is_not_restored_by_default(host, tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    with started(old):
        assert host.ottla("backup", "create", str(new), "--data", str(old)).code == 0
    assert "schema ids" not in host.ottla("backup", "restore", str(new), "--in-place").err
    with started(new) as broker:
        broker.stop()
    host.backed_up = {"aaaaaaaa": new, "bbbbbbbb": old}
    check_refused(host, "restore restic.env", "bbbbbbbb, does not continue aaaaaaaa")
    host.backed_up = {"aaaaaaaa": old, "bbbbbbbb": new}
    assert host("restore restic.env").code == 0


@pytest.mark.parametrize("snapshot", ["aaaaaaaa", "bbbbbbbb"])
def test_metadata_that_cannot_be_fetched_does_not_prevent_a_restore(host, snapshot):
    del host.cluster_ids[snapshot]
    done = host("restore restic.env")
    assert (done.code, f"cannot read the metadata of snapshot {snapshot}" in done.err) == (0, True)


def test_a_restore_waits_for_the_nightly_job_and_turns_it_off(host, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda _: None)
    host.job_states = [b"activating\n", b"activating\n", b"deactivating\n"]
    assert host("restore restic.env").code == 0
    commands = host.ran("")
    assert commands[1:5] == ["systemctl is-active ottla-backup"] * 4
    (restore,) = host.ran("backup restore")
    assert "systemctl disable --quiet --now ottla-backup.timer" in commands[: commands.index(restore)]


def test_a_restore_replaces_neither_settings_nor_data(host):
    host.put(SETTINGS, "num.partitions=2")
    check_refused(host, "restore restic.env", "--keep-settings")
    check_refused(host, "restore restic.env --snapshot cccccccc", "no successful backup")
    assert host("restore restic.env --keep-settings --snapshot aaaaaaaa").code == 0
    assert host.path(SETTINGS).read_text() == "num.partitions=2"
    check_refused(host, "restore --keep-settings", "already has data")


def test_a_restore_does_not_create_the_directory_of_an_absent_disk(host):
    host.saved[SETTINGS] = f"log.dirs={host.path('/mnt/disk2')}"
    assert "mount its disk" in host("restore restic.env").err
    assert not host.path("/mnt/disk2").exists()
