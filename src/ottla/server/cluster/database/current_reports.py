"""Decides which rows of the table `report` count, for all queries that read it. See `control/reports.py`.

A report expires by the database's clock. If that clock is set back, as it can be by a failover, the last report of a
dead broker would count for that much longer. So a report begins by stating for how long it is valid. One that expires
later than that from now was written before the clock was set back, and does not count. A running broker soon writes
another.
"""

from typing import Final

# This searches the text, because PostgreSQL refuses JSON in which a problem quotes a NUL character.
_VALID_SECONDS: Final = """substring(content from '^."valid_seconds": ([0-9]+)')::integer"""

IS_CURRENT: Final = f"(expires_at > now() and expires_at <= clock_timestamp() + {_VALID_SECONDS} * interval '1 s')"
WRITTEN_AT: Final = f"(expires_at - {_VALID_SECONDS} * interval '1 s')"
CURRENT_EXPIRIES: Final = f"select node_id, expires_at from report where {IS_CURRENT}"
"""Its result changes whenever a report is replaced or ceases to count."""
