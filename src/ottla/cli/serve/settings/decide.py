"""Decide the settings of `ottla serve`, from its options, the variables, the mounts and the files.

`decide` changes nothing, so a check and a start get the same answer, and a test can describe a container as data.
It merges what the user has set, adds in a container what Kafka's images would add, and reviews the result.
It goes on after a refusal, because a user who learns of one mistake at each start needs many starts.
"""

from argparse import Namespace
from collections.abc import Mapping
from typing import Final

from ottla.cli.serve.settings import bitnami, images, volumes
from ottla.cli.serve.settings.decision import Decision, Mounts
from ottla.cli.serve.settings.files import Contents, Files
from ottla.cli.serve.settings.format_request import requested_properties
from ottla.cli.serve.settings.protection import review_names
from ottla.cli.serve.settings.sources import configured_properties
from ottla.cli.serve.settings.variables import review_variables
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.environment import either_spelling
from ottla.common.config.properties import syntax_warnings
from ottla.common.config.values import collecting

_CLUSTER_MODE: Final = (
    "Ottla brokers form a cluster only in cluster mode: set ottla.cluster.database and ottla.cluster.store "
    "(see docs/cluster/README.md)"
)


def decide(options: Namespace, variables: Mapping[str, str], mounts: Mounts, files: Files) -> Decision:
    """Return the settings, warnings and all refusals. An unreadable source raises `OSError` or `ConfigError`."""
    decision = Decision(options, variables, mounts, files)
    properties = configured_properties(decision)
    if decision.is_container:
        properties |= images.default_properties(properties, decision)
        with collecting(decision.refusals):
            if not {"log.dirs", "log.dir"} & properties.keys():
                properties["log.dirs"] = volumes.choose_log_dir(properties, decision)
            properties |= requested_properties(properties, decision)
        with collecting(decision.refusals):
            properties |= bitnami.protection_properties(properties, decision)
    properties |= volumes.state_directory_properties(properties, decision)
    decision.config, errors = BrokerConfig.examine(properties)
    decision.refusals += errors
    for review in (review_names, review_variables, volumes.review_directories, _review_other_nodes):
        review(decision)
    decision.warnings += [*syntax_warnings(properties), *decision.config.warnings]
    return decision


def _review_other_nodes(decision: Decision) -> None:
    """Refuse one node of a Kafka cluster: each would report ready and keep a different part of the records."""
    config, files = decision.config, decision.files
    if decision.options.read_only is not None or config.is_clustered:
        return
    names_zookeeper = either_spelling(decision.variables, "ZOOKEEPER_CONNECT") or config.raw.get("zookeeper.connect")
    if names_zookeeper and not decision.is_container:
        decision.warn(f"zookeeper.connect: this broker runs on its own. {_CLUSTER_MODE}")
    voters = config.items(name := "controller.quorum.voters")
    controllers = set(voters or config.items(name := "controller.quorum.bootstrap.servers"))
    is_broker_only = config.explicit("process.roles") == ("broker",)
    is_remote = is_broker_only or any(int(voter.partition("@")[0]) != config.node_id for voter in voters)
    if len(controllers) > 1 or (controllers and is_remote):
        has_own_data = Contents.OTTLA_DATA in map(files.examine, config.log_dirs)
        has_run_alone = has_own_data if len(controllers) > 1 else any(map(files.is_formatted, config.log_dirs))
        report = decision.warn if has_run_alone else decision.refuse
        remedy = f"but {_CLUSTER_MODE}, or remove the setting to run one independent broker"
        report(f"{name}: this describes a Kafka cluster of several nodes, {remedy}")
