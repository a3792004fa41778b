"""Which directory a container's broker uses if a volume is mounted where one of Kafka's images stores its data."""

import os
import shutil
import sys

import pytest

from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.config import read_config
from ottla.cli.serve.settings import volumes
from ottla.common.config.values import ConfigError

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the image runs on Linux")

OWN, CONFLUENT, BITNAMI = "/var/lib/ottla", "/var/lib/kafka/data", "/bitnami/kafka/data"
IN_IMAGE = {"/var/lib/kafka", CONFLUENT, "/bitnami", "/bitnami/kafka", BITNAMI}
ANONYMOUS = f"/var/lib/docker/volumes/{'0f' * 32}/_data"
BY_OTTLA = "node.id=1\nversion=1\n"
BY_KAFKA = "#\n#Mon May 04 10:00:00 UTC 2026\nnode.id=1\nversion=1\n"


class Container:
    """A container's file system below `root`. Paths are given as the container sees them."""

    def __init__(self, root, monkeypatch):
        self.root = str(root)
        self.unwritable = set()
        self._table = root / "mountinfo"
        paths = {self.root + log_dir: self.root + top for log_dir, top in volumes.IMAGE_PATHS.items()}
        monkeypatch.setattr(volumes, "IMAGE_PATHS", paths)
        monkeypatch.setattr(volumes, "MOUNT_TABLE", str(self._table))
        monkeypatch.setattr(os, "access", lambda path, _: path.removeprefix(self.root) not in self.unwritable)
        for path in ("/tmp", "/var/lib", OWN):
            self.mount(path)

    def mount(self, path, source="/volume", kind="ext4"):
        os.makedirs(self.root + path, exist_ok=True)
        with self._table.open("a") as table:
            table.write(f"36 35 98:0 {source} {self.root}{path} rw - {kind} /dev/sda1 rw\n")

    def write(self, path, text=""):
        os.makedirs(os.path.dirname(self.root + path), exist_ok=True)
        with open(self.root + path, "w") as file:
            file.write(text)

    def configure(self, *words):
        """Return the log directory and the warnings."""
        config = read_config(serve_parser().parse_args(["--container", self.root + OWN, *words]))
        return config.log_dirs[0].removeprefix(self.root), "\n".join(config.warnings).replace(self.root, "")


@pytest.fixture
def container(tmp_path, monkeypatch):
    return Container(tmp_path, monkeypatch)


def test_directories_of_the_image_are_no_volumes(container):
    for path in (CONFLUENT, BITNAMI):
        os.makedirs(container.root + path)
    assert container.configure() == (OWN, "")


@pytest.mark.parametrize(
    ("volume", "log_dir"),
    [
        (CONFLUENT, CONFLUENT),
        ("/var/lib/kafka", CONFLUENT),
        ("/bitnami", BITNAMI),
        ("/bitnami/kafka", BITNAMI),
        (BITNAMI, BITNAMI),
        ("/tmp/kraft-combined-logs", "/tmp/kraft-combined-logs"),
        ("/tmp/kafka-logs", "/tmp/kafka-logs"),
        ("/kafka", "/kafka/kafka-logs"),
    ],
)
def test_a_volume_is_used_at_the_first_start_after_a_restart_and_by_a_new_container(container, volume, log_dir):
    container.mount(volume)
    assert container.configure() == (log_dir, "")
    container.write(f"{log_dir}/meta.properties", BY_OTTLA)
    container.write(f"{OWN}/nightly/manifest")  # a backup
    assert container.configure() == (log_dir, "")
    shutil.rmtree(container.root + OWN)
    assert container.configure() == (log_dir, "")


@pytest.mark.parametrize("name", ["lost+found/file", ".gitkeep", "README"])
def test_files_that_a_broker_ignores_do_not_count_as_data(container, name):
    container.mount(CONFLUENT)
    container.write(f"{CONFLUENT}/{name}")
    container.write(f"{OWN}/{name}")
    assert container.configure() == (CONFLUENT, "")


def test_data_in_the_brokers_own_directory_stays_in_use(container):
    container.mount(CONFLUENT)
    container.write(f"{OWN}/meta.properties", BY_OTTLA)
    assert container.configure() == (
        OWN,
        f"the volume in {CONFLUENT} is not used: data is written to {OWN}; "
        f"set KAFKA_LOG_DIRS={CONFLUENT}, and move the data there while the broker is stopped",
    )
    container.write(f"{CONFLUENT}/meta.properties", BY_OTTLA)
    assert container.configure()[0] == OWN


def test_partitions_that_have_lost_their_meta_properties_are_not_abandoned(container):
    container.mount(CONFLUENT)
    container.write(f"{OWN}/orders-0/partition.metadata")
    assert container.configure()[0] == OWN


@pytest.mark.parametrize("name", ["meta.properties", "orders-0/partition.metadata", "logs/file", "ottla-cluster-cache"])
def test_other_data_is_opened_only_on_request(container, name):
    container.mount(CONFLUENT)
    container.write(f"{CONFLUENT}/{name}", BY_KAFKA)
    log_dir, warning = container.configure()
    assert log_dir == OWN
    assert warning.endswith(f"to open the data that the volume already holds, set KAFKA_LOG_DIRS={CONFLUENT}")
    assert container.configure("-o", f"log.dirs={container.root}{CONFLUENT}") == (CONFLUENT, "")


def test_a_volume_that_is_not_writable_stops_a_broker_whose_own_directory_does_not_last(container):
    container.mount("/bitnami")
    container.unwritable.add("/bitnami")
    owner = os.stat(container.root + "/bitnami")
    remedy = f'user: "{owner.st_uid}:{owner.st_gid}"'
    log_dir, warning = container.configure()
    assert (log_dir, remedy in warning) == (OWN, True)
    container.mount(OWN, ANONYMOUS)
    container.mount(CONFLUENT, ANONYMOUS)
    with pytest.raises(ConfigError, match=f"/bitnami cannot be used.*{remedy}$"):
        container.configure()
    assert container.configure("-o", f"log.dirs={container.root}/data")[0] == "/data"
    container.write(f"{OWN}/meta.properties", BY_OTTLA)
    assert container.configure()[0] == OWN


def test_kafkas_data_stops_a_broker_whose_own_directory_does_not_last(container):
    container.mount(OWN, ANONYMOUS)
    container.mount(CONFLUENT)
    container.write(f"{CONFLUENT}/meta.properties", BY_KAFKA)
    with pytest.raises(ConfigError, match=f"set KAFKA_LOG_DIRS=.*{CONFLUENT}, or mount an empty volume"):
        container.configure()


@pytest.mark.parametrize("closed", [CONFLUENT, f"{CONFLUENT}/meta.properties"])
def test_a_broker_does_not_start_empty_beside_its_data_that_another_user_wrote(container, closed):
    container.mount(CONFLUENT)
    container.write(f"{CONFLUENT}/meta.properties", BY_OTTLA)
    container.unwritable.add(closed)
    with pytest.raises(ConfigError, match=r"the owner of .*/meta\.properties"):
        container.configure()


def test_a_lasting_volume_is_preferred_to_a_temporary_one(container):
    container.mount(OWN, ANONYMOUS)
    container.mount(CONFLUENT, ANONYMOUS)
    container.mount("/bitnami")
    assert container.configure() == (BITNAMI, "")


def test_of_two_volumes_the_one_with_the_data_is_used(container):
    container.mount(CONFLUENT)
    container.mount("/bitnami")
    assert container.configure()[0] == CONFLUENT
    container.write(f"{BITNAMI}/meta.properties", BY_OTTLA)
    log_dir, warning = container.configure()
    assert log_dir == BITNAMI
    assert warning.startswith(f"the volume in {CONFLUENT} is not used")


@pytest.mark.parametrize(
    ("source", "kind"),
    [
        (ANONYMOUS, "ext4"),
        ("/var/lib/kubelet/pods/1/volumes/kubernetes.io~empty-dir/data", "ext4"),
        ("/", "tmpfs"),
    ],
)
def test_a_temporary_volume_does_not_replace_one_that_outlasts_the_container(container, source, kind):
    container.mount(CONFLUENT, source, kind)
    assert container.configure() == (OWN, "")
    container.mount(OWN, source, kind)
    assert container.configure() == (CONFLUENT, "")


def test_a_temporary_volume_that_has_the_data_stays_in_use(container):
    container.mount(CONFLUENT, "/", "tmpfs")
    container.write(f"{CONFLUENT}/meta.properties", BY_OTTLA)
    assert container.configure() == (CONFLUENT, "")


@pytest.mark.parametrize("setting", ["log.dirs", "log.dir"])
def test_a_configured_directory_takes_precedence(container, setting):
    container.mount(CONFLUENT)
    log_dir, warning = container.configure("-o", f"{setting}={container.root}{CONFLUENT}-other")
    assert log_dir == f"{CONFLUENT}-other"
    assert warning.endswith(f"; set KAFKA_LOG_DIRS={CONFLUENT}")


@pytest.mark.parametrize(
    ("log_dir", "left"),
    [
        ("/var/lib/kafka", {"/var/lib/kafka", "/bitnami", "/bitnami/kafka", BITNAMI}),
        ("/bitnami/kafka/", {"/var/lib/kafka", CONFLUENT, "/bitnami", "/bitnami/kafka"}),
        ("/bitnami", {"/var/lib/kafka", CONFLUENT, "/bitnami"}),
        (CONFLUENT, IN_IMAGE),
        (OWN, IN_IMAGE),
    ],
)
def test_the_empty_directories_of_the_image_are_removed_only_inside_a_log_directory(container, log_dir, left):
    for path in IN_IMAGE:
        os.makedirs(container.root + path, exist_ok=True)
    volumes.remove_image_directories([container.root + log_dir])
    assert {path for path in IN_IMAGE if os.path.isdir(container.root + path)} == left


def test_a_directory_of_the_image_that_holds_data_is_not_removed(container):
    container.write(f"{BITNAMI}/meta.properties", BY_KAFKA)
    volumes.remove_image_directories([container.root + "/bitnami"])
    assert os.path.exists(f"{container.root}{BITNAMI}/meta.properties")


def test_a_cluster_broker_keeps_its_cache_out_of_the_volume(container):
    container.mount(CONFLUENT)
    cluster = ("-oottla.cluster.database=postgresql://database/ottla", "-oottla.cluster.store=s3://bucket")
    assert container.configure(*cluster) == (OWN, "")
