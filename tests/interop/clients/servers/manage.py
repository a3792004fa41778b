"""A Django project whose management command uses the manual's `events.py`, and then its database."""

import sys

import django
from django.conf import settings
from django.core.management import BaseCommand, execute_from_command_line
from django.db import connection
from events import producer


class Publish(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("orders", nargs="+")

    def handle(self, orders, **options):
        for order in orders:
            producer.enqueue("orders", order)
        connection.cursor().execute("select 1")  # Django refuses this on a thread that has a running event loop


settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
if sys.argv[1] == "publish":
    django.setup()
    Publish().run_from_argv(sys.argv)
else:
    execute_from_command_line()
