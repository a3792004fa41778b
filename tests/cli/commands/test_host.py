"""`ottla host` under another root, with stand-ins for other programs. tests/install/test_host.py has a real host."""

import hashlib
import io
import json
import shlex
import shutil
import socket
import sys
import tarfile
from pathlib import Path
from subprocess import CompletedProcess
from threading import Thread

import pytest
import yaml

from ottla.broker.runtime.time_slices import run_to_completion
from ottla.broker.security.credentials import create_initial_users
from ottla.cli.commands.host import command
from ottla.cli.commands.host.machine import SERVICE_UNIT, SETTINGS, Machine
from ottla.client.config.properties import ClientProperties
from ottla.config.broker_config import BrokerConfig
from ottla.config.properties import read_properties
from ottla.security.tls.certificates import create_authority, issue_certificate
from tests.broker.metadata.harness import start
from tests.cli.harness import Ottla
from tests.cli.json_shapes import misfit
from tests.install import mail_server
from tools.reference.commands import example_lines, leaf_commands
from tools.reference.json_shapes import SHAPES

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the commands are for Debian")

INIT = "init kafka.example.com --tls-cert fullchain.pem --tls-key privkey.pem --tls-ca ca.pem"
PROMETHEUS = "/etc/prometheus/prometheus.yml"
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

    def attempt(self, *words, environment=None, is_quiet=True):
        self.take_step()
        self.commands.append((" ".join(words), environment))
        code, out = 0, b""
        match words:
            case ("systemctl", "is-active", _):
                code = 0 if self.is_running else 3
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
            case ("restic", "restore", *_, target):
                Path(target).mkdir(exist_ok=True)
            case (_, "backup", "restore", backup, *_):
                self.put(META, f"cluster.id=old\n#{backup}")
                self.put("/var/lib/ottla/ottla-backup-state", "restored")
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
    authority = create_authority()
    pair = issue_certificate(authority, "broker", ["kafka.example.com", "::1"])
    Path("ca.pem").write_text(authority.certificate)
    Path("ca.key").write_text(authority.key)
    Path("fullchain.pem").write_text(pair.certificate)
    Path("privkey.pem").write_text(pair.key)
    Path("restic.env").write_text("# mine\nRESTIC_REPOSITORY=/far-away\r\nexport RESTIC_PASSWORD='open $esame'\n")
    return host


@pytest.fixture
def smtp():
    """The address of a mail server that serves one connection."""

    def serve():
        with server.accept()[0] as connection, connection.makefile("rwb") as stream:
            mail_server.converse(stream)

    with socket.create_server(("127.0.0.1", 0)) as server:
        Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{server.getsockname()[1]}"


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
    for verb in ("init", "alerts", "snapshots", "restore", "backup"):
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
    check_refused(host, line, "wrong password", b"sesame")
    host.put(PROMETHEUS, "mine")
    check_refused(host, line, PROMETHEUS, b"sesame")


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


@pytest.mark.parametrize("steps", range(0, 27, 2))
def test_an_interrupted_restore_of_the_latest_success_is_repeated(host, steps):
    host.steps_left = steps
    assert host("restore restic.env").code == 130
    assert host("restore restic.env").code == 0
    assert "bbbbbbbb" in host.path(META).read_text()
    assert {name: host.path(name).read_text() for name in host.saved} == host.saved
    assert not list(host.path("/var/lib/ottla-fetched").iterdir())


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
