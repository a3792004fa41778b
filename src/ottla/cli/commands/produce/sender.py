"""Connects a `TopicSender` to the running command's settings and its standard error."""

from ottla.cli.common.options import cluster_settings
from ottla.cli.common.output import ON_STDERR, SHUTDOWN_SECONDS
from ottla.client.admin.admin import Admin
from ottla.client.producer.producer import Producer, ProducerSettings
from ottla.toolkit.loading.sending import TopicSender


def topic_sender(bootstrap: str, topic: str, settings: ProducerSettings, *, is_quiet: bool = False) -> TopicSender:
    """Return a sender that has finished by the time at which a stopped command is forced to exit."""
    creating = cluster_settings(allow_auto_create_topics=True)
    producer: Producer[bytes, bytes] = Producer(bootstrap, settings=settings, cluster=creating)
    admin = Admin(bootstrap, cluster=cluster_settings())
    return TopicSender(
        producer, admin, topic, settings, ON_STDERR, shutdown_seconds=SHUTDOWN_SECONDS, is_quiet=is_quiet
    )
