"""The benchmark report: ratios, Kafka's wins, and a chart that matches the published tables."""

from pathlib import Path

from benchmarks.chart import CPU_TITLE, cpu_ratios, draw
from benchmarks.report import format_table

PAGE = Path(__file__).parents[1] / "docs/performance.md"


def table(row, title=CPU_TITLE):
    values = {"kafka": [10, 20, 100], "ottla-os": [5, 40, 50], "ottla": [20, 40, 200]}
    return format_table({system: {row: rounds} for system, rounds in values.items()}, title)


def test_ratios_are_taken_per_round_and_kafka_wins_are_bold():
    assert table("a, µs/record").endswith("| 20 | 40 | 40 | 0.50 | **2.00** |")
    assert table("a, records/s").endswith("| **0.50** | 2.00 |")


def test_the_chart_shows_only_cpu_tables():
    assert cpu_ratios(f"{table('a, b, µs/MB')}\n\n{table('c, MB/s', 'Throughput')}") == {"a, b": [0.5, 2.0]}


def test_the_published_chart_matches_the_page():
    assert PAGE.with_suffix(".svg").read_text() == draw(cpu_ratios(PAGE.read_text()))
