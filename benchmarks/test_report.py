"""The benchmark report: ratios, Kafka's wins, and a chart that matches the published tables."""

import re

import pytest

from benchmarks import bench, report
from benchmarks.chart import CHART, CPU_TITLE, cpu_ratios, draw_published
from benchmarks.report import PAGES, format_table, page_of, publish, write_into, write_origin


def table(row, title=CPU_TITLE):
    values = {"kafka": [10, 20, 100], "ottla-os": [5, 40, 50], "ottla": [20, 40, 200]}
    return format_table({system: {row: rounds} for system, rounds in values.items()}, title)


def test_ratios_are_taken_per_round_and_kafka_wins_are_bold():
    assert table("a, µs/record").endswith("| 20 | 40 | 40 | 0.50 | **2.00** |")
    assert table("a, records/s").endswith("| **0.50** | 2.00 |")


def test_a_page_keeps_its_rows_and_gains_only_those_where_ottla_is_behind(tmp_path):
    def block(*rows):
        return "\n".join(["| Load | Ratio |", "|---|--:|", *rows])

    page = tmp_path / "page.md"
    page.write_text(f"<!-- a begins -->\n{block('| kept | 1 |')}\n<!-- a ends -->")
    write_into(page, block("| ahead | 2 |", "| kept | 3 |", "| behind | **0.5** |") + "\n\nMedians.", "a")
    expected = block("| kept | 3 |", "| behind | **0.5** |")
    assert page.read_text() == f"<!-- a begins -->\n{expected}\n\nMedians.\n<!-- a ends -->"


def test_only_a_section_from_another_run_names_its_origin(tmp_path, monkeypatch):
    def text(origin, a, b):
        return f"{origin}\n<!-- a begins -->\n{a}\n<!-- a ends -->\n<!-- b begins -->\n{b}\n<!-- b ends -->"

    page, old, new = tmp_path / "page.md", "Measured at 1.", "Measured at 2."
    monkeypatch.setattr(report, "describe_origin", lambda: new)
    monkeypatch.setattr(report, "PAGES", [page])
    page.write_text(text(old, "a1", "b1"))
    publish("a2", True, "a")
    assert page.read_text() == text(old, f"a2\n\nOne run.\n\n{new}", "b1")
    write_origin(page)
    publish("a3", True, "a", 3)
    assert page.read_text() == text(new, "a3\n\nMedians of 3 rounds.", f"b1\n\n{old}")


def test_the_chart_shows_only_cpu_tables():
    assert cpu_ratios(f"{table('a, b, µs/MB')}\n\n{table('c, MB/s', 'Throughput')}") == {"a, b": [0.5, 2.0]}


def test_a_section_is_written_into_the_page_that_has_it(tmp_path, monkeypatch):
    first, second = tmp_path / "first.md", tmp_path / "second.md"
    first.write_text("<!-- a begins -->\n<!-- a ends -->")
    second.write_text("<!-- b begins -->\n<!-- b ends -->")
    monkeypatch.setattr(report, "PAGES", [first, second])
    publish("printed only", False, "a")
    publish("measured", True, "b")
    assert first.read_text() == "<!-- a begins -->\n<!-- a ends -->"
    assert "measured" in second.read_text()
    with pytest.raises(ValueError, match="0 of the pages have the section 'c'"):
        publish("measured", True, "c")


def test_each_section_is_published_once():
    marks = [mark for page in PAGES for mark in re.findall(r"<!-- (.+) begins -->", page.read_text())]
    assert len(marks) == len(set(marks))
    assert {page_of(name) for name in bench.SECTIONS} == set(PAGES)


def test_the_published_chart_matches_the_pages():
    assert CHART.read_text() == draw_published()
