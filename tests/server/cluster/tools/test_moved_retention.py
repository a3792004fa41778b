"""Retention settings are not part of the data, so new brokers must be given them again."""

import pytest

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource
from ottla.server.server import StartError
from tests.server.cluster.tools.harness import contents, fill, serve

FOR_EVER = {"log.retention.hours": "-1"}


def check_needs_for_ever(directory, settings):
    with pytest.raises(StartError, match=r"retention settings that this one lacks.* -o log\.retention\.\w+=-1"):
        serve(directory, contents, settings)
    assert len(serve(directory, contents, settings | FOR_EVER)) == 6


def test_the_retention_follows_the_data_into_a_cluster_and_out_of_it(tmp_path, tool, cluster_settings):
    serve(tmp_path / "source", fill, FOR_EVER)
    tool("import", tmp_path / "source")
    check_needs_for_ever(tmp_path / "cache", cluster_settings)
    tool("export", tmp_path / "exported")
    check_needs_for_ever(tmp_path / "exported", {})


def test_a_broker_joins_without_the_clusters_retention_once_a_value_has_confirmed_it(tmp_path, cluster_settings):
    serve(tmp_path / "cache", fill, cluster_settings | FOR_EVER)
    check_needs_for_ever(tmp_path / "cache", cluster_settings | {"node.id": "2"})
    serve(tmp_path / "cache", contents, cluster_settings | {"log.retention.hours": "168"})
    assert len(serve(tmp_path / "cache", contents, cluster_settings)) == 6


def test_an_export_takes_the_retention_from_its_settings_if_the_cluster_has_no_record(tmp_path, tool, cluster_settings):
    serve(tmp_path / "cache", fill, cluster_settings)
    tool("export", tmp_path / "exported", "-o", "log.retention.hours=-1")
    check_needs_for_ever(tmp_path / "exported", {})


def test_the_dynamic_retention_of_one_broker_is_needed_by_a_broker_with_another_id(tmp_path, tool, cluster_settings):
    async def keep_for_ever(broker):
        await fill(broker)
        async with Admin(broker.address) as admin:
            await admin.alter_configs({ConfigResource.broker(1): {"log.retention.ms": "-1"}})

    serve(tmp_path / "source", keep_for_ever)
    tool("import", tmp_path / "source")
    check_needs_for_ever(tmp_path / "cache", cluster_settings | {"node.id": "2"})
