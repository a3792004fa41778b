"""Three tables: measurements, targets, and the calculation for 100 brokers."""

from collections.abc import Iterable, Mapping
from typing import Final

from benchmarks.report import format_table
from ottla.common.config.broker_config import BrokerConfig
from ottla.server.cluster.data.committer import BUSY_LINGER_SECONDS

type Figures = dict[str, float]

ROWS: Final = {
    "small_p50": "Produce 100 B, median, ms",
    "small_p99": "Produce 100 B, p99, ms",
    "bare_commit": "Bare PostgreSQL commit, median, ms",
    "small_cpu": "Produce 100 B, CPU of the brokers, ms",
    "commit_cpu": "Produce 100 B, CPU of PostgreSQL, ms",
    "bulk": "Bulk produce, MB/s",
    "raw_put": "Raw PUTs to the store, MB/s",
    "bulk_cpu": "Bulk produce, CPU of the brokers, s/GB",
    "store_cpu": "Bulk produce, CPU of the store, s/GB",
    "amplification": "Bulk produce, bytes uploaded per byte",
    "bulk_puts": "Bulk produce, PUTs per GB",
    **{
        f"{name}_{count}": f"10 MB/s to {count:,} partitions, {unit}"
        for name, unit in (("latency", "median, ms"), ("commits", "commits/s"), ("puts", "PUTs/s"))
        for count in (10, 1000)
    },
    "tail_gets": "GETs to read those records",
    "handover": "Handover (SIGTERM), 1,000 partitions, s",
    "failover": "Failover (kill -9), 1,000 partitions, s",
    "memory": "Peak memory of the largest broker, MB",
}
INLINE_BYTES_PER_SECOND: Final = BrokerConfig.from_properties({}).integer("ottla.cluster.inline.bytes.per.second")
BROKERS: Final = 100
DATABASE_CORES: Final = 32
DATABASE_WAL_MB: Final = 250
STORE_PUTS: Final = 3500


def measurements(systems: Mapping[str, Figures]) -> str:
    return format_table(
        {name: {ROWS[key]: [found[key]] for key in ROWS if key in found} for name, found in systems.items()}
    )


def targets(ours: Figures) -> str:
    """Judge each target with a tolerance of 10% for noise."""
    rows = []
    for name, value, limit in (
        ("Small produce ÷ bare commit", ours["small_p50"] / ours["bare_commit"], 3),
        ("Bytes uploaded per byte", ours["amplification"], 2),
        ("GETs for tail reads", ours["tail_gets"], 0),
        ("Commits/s, 1,000 ÷ 10 partitions", ours["commits_1000"] / ours["commits_10"], 1),
        ("Handover, s", ours["handover"], 2),
        ("Failover, s", ours["failover"], 5),
        ("Memory, MB", ours["memory"], 400),
    ):
        rows.append((name, f"≤ {limit}", f"{value:.3g}", _verdict(value, limit)))
    return _table(("", "Target", "Measured", "Result"), rows)


def hundred_brokers(ours: Figures) -> str:
    inline_mb = INLINE_BYTES_PER_SECOND / 1e6 * ours["wal_per_inline_byte"]
    demands = (
        ("Database cores, idle", ours["idle_cores"], DATABASE_CORES),
        (
            "Database cores at the highest rate of small commits",
            ours["commit_rate"] * ours["commit_cpu"] / 1000,
            DATABASE_CORES,
        ),
        ("Database WAL at that commit rate, MB/s", ours["small_wal_mb"], DATABASE_WAL_MB),
        ("PUTs/s for small batches beyond the inline budget", 1 / BUSY_LINGER_SECONDS, STORE_PUTS),
        ("PUTs/s for large batches at 100 MB/s per broker", ours["bulk_puts"] / 10, STORE_PUTS),
    )
    rows = (
        (name, f"{one:.3g}", f"{one * BROKERS:,.1f}", f"{capacity:,}", f"{capacity / one:,.0f}" if one > 0 else "–")
        for name, one, capacity in demands
    )
    shared = (
        "Database WAL at the default inline budget, MB/s",
        "shared",
        f"{inline_mb:.1f}",
        f"{DATABASE_WAL_MB}",
        "any",
    )
    return _table(
        ("Resource", "One broker", f"{BROKERS} brokers", "Assumed capacity", "Brokers at capacity"), [*rows, shared]
    )


def _verdict(value: float, limit: float) -> str:
    return "met" if value <= limit else "within 10%" if value <= limit * 1.1 else "**missed**"


def _table(headings: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    rule = ("---", *["--:"] * (len(headings) - 1))
    return "\n".join(f"| {' | '.join(row)} |" for row in (headings, rule, *rows))
