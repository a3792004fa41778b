"""Titles, missing headers and totals stop `produce --input csv`, and files that only resemble them load."""

import json
import re
import shlex
from pathlib import Path

import pytest

from ottla.toolkit.loading import csv_input, input_lines
from tests.cli.harness import Ottla

PAYMENTS = "Day;Payee;Amount\n08.12.2025;rent;200\n05.12.2025;baker;-62,3\n"


@pytest.fixture
def load(ottla_broker, capsys, monkeypatch, tmp_path):
    """Return a function that loads a file or a pipe, and returns the result and all stored rows."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(input_lines, "START_SECONDS", 60)
    ottla_broker.create_topic("t", partitions=1)
    ottla = Ottla(capsys, monkeypatch)

    def produce(text, *words, is_piped=False):
        Path("in").write_bytes(text.encode())
        command = ("produce", "t", "-" if is_piped else "in", "-i", "csv", "-q", "-b", ottla_broker.address, *words)
        return ottla(*command, stdin=text.encode()), [json.loads(one.value) for one in ottla_broker.records("t")]

    return produce


@pytest.mark.parametrize("is_piped", [False, True])
@pytest.mark.parametrize(
    "title",
    [
        "Account;DE00 0000\nBalance;4.093,32\n",
        "Statement\nOf December\n\n",
        "Statement;;\n;;\n",
        "Account;Ann;DE00 0000\nBalance;EUR;4093\n",
        "Account;Ann;Giro;EUR\nBalance;1;2;3\n",
    ],
)
def test_the_advice_about_lines_above_the_header_loads_every_row_once(load, monkeypatch, title, is_piped):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 20)
    refused, rows = load(title + PAYMENTS, is_piped=is_piped)
    assert (refused.code, rows, "--skip-records" in refused.err) == (1, [], False)
    done, rows = load(title + PAYMENTS, *re.search(r"--skip-lines \d+", refused.err)[0].split(), is_piped=is_piped)
    assert (done, [row["Payee"] for row in rows]) == ((0, "", ""), ["rent", "baker"])


@pytest.mark.parametrize(
    ("text", "words", "remedy"),
    [
        ("1,tea\n2,cake\n", "", "--columns"),
        ("tea,2024\ncake,2025\n", "", "--columns"),
        ("2026-05-04,tea\n2026-05-05,cake\n", "", "--columns"),
        ("ann,ann@example.com\nbob,bob@example.com\n", "", "--columns"),
        ("A-1,tea\nA-2,cake\n", "", "--columns"),
        ("2024,tea\n17,cake\n23,soup\n", "", "--columns"),
        ("4 Mar 2025,rent\n5 Apr 2025,baker\n", "", "--columns"),
        ("1,2,3\n9,4,6\n5,1,7\n", "", "--columns"),
        ("tea,1,2\ncake,5,3\n", "", "--columns"),
        ("tea,1,2,3\ncake,4,5,6\n", "", "--columns"),
        ("Islands,no data,4\nNorth,4.1,5\nEast,3.9,7\n", "", "--columns"),
        (",tea,3\n5,cake,4\n", "", "--columns"),
        ("Report,Sales\n\nitem,cents\ntea,350\ncake,420\n", "", "--skip-lines 2"),
        ("Exported,today,\nname,city,land\nann,Rome,IT\nbob,Oslo,NO\n", "", "--skip-lines 1"),
        ("name,city\nLee,Ann,Rome\nWu,Bob,Oslo\n", "", "--skip-lines 1 --columns"),
        ("Konto;Giro\nStand;4,32 EUR\nBuchung;Wert\n08.12.2025;200 EUR\n05.12.2025;-6 EUR\n", "", "--skip-lines 2"),
        ("ann,paid\nbob,paid\neve,paid\n", "", "--columns"),
        ("time,depth\ns,m\n1,2\n3,4\n", "", "--skip-lines 2 --columns"),
        ("time,value\ns,m\n1,2\n3,4\n", "", "--skip-lines 2 --columns"),
        ("item,price\n,EUR\ntea,2\ncake,4\n", "", "--skip-lines 2 --columns"),
        ("item,price\ntea,3\n", "--columns a,b", "--skip-lines 1"),
    ],
)
def test_a_first_row_that_is_misjudged_stops_the_load(load, text, words, remedy):
    result, rows = load(text, *words.split())
    assert (result.code, rows, remedy in result.err) == (1, [], True)


def test_a_header_that_is_too_short_gets_no_advice_that_would_skip_a_record(load):
    result, rows = load("id,price\n1,2,50\n2,3,75\n3,1,20\n", "--force")
    assert (result.code, rows, re.findall(r"--skip-lines \d+\s*\S*", result.err)) == (
        1,
        [],
        ["--skip-lines 1 --columns"],
    )


def test_a_row_of_units_is_shown_with_an_option_for_each_reading(load):
    text = "time,water depth\ns,m\n1,2\n3,4\n"
    refused = load(text)[0].err
    assert "line 2 (s | m)" in refused
    assert "header, add --skip-lines 1;" in refused
    assert "--allow extra-row" in refused
    _, rows = load(text, *shlex.split(re.search(r"units, add (.*?) \(", refused)[1]))
    assert rows == [{"time": "1", "water depth": "2"}, {"time": "3", "water depth": "4"}]


@pytest.mark.parametrize(
    "text",
    [
        "item,cents\ntea,350\ncake,420\nTotal,770\n",
        "item;euros\ntea;1.000,50\ncake;4,20\nSumme;1.004,70\n\n",
        "item,euros\ntea,0.1\ncake,0.2\nAll,0.3\n",
        "item,sold,price\ntea,4,350\ncake,5,420\nGrand total,9,385\n",
        "item,price\ntea,1.50 EUR\ncake,2.25 EUR\nTotal,3.75 EUR\n",
        "cents,item\n350,tea\n420,cake\n770,Total:\n",
        "item,price\ntea,$5\nrefund,($2)\nTotal,$3\n",
        "region,sales,tax\nnorth,10,\nsouth,25,2\nTotal sales,35,2\n",
        "item,cents\ntea,10\ncake,20\nTotal,30\n",
        "item,sold\ntea,1\ncake,2\nTotal,3\n",
        "item,share\ntea,40%\ncake,60%\nSum,100%\n",
    ],
)
def test_a_last_row_of_totals_is_not_sent_unless_it_is_confirmed(load, monkeypatch, text):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 7)
    result, rows = load(text)
    assert (result.code, rows) == (1, [])
    assert re.search(r"line 4 \(.*\) looks like a row of totals", result.err)
    result, rows = load(text, is_piped=True)
    assert (result.code, len(rows)) == (1, 2)
    result, rows = load(text, "--allow", "extra-row")
    assert (result.code, len(rows), result.err.count("totals")) == (0, 5, 1)


SALES = "id,item,sold,returned\n1,tea,2,0\n2,cake,7,1\n3,pie,3,0\n"


@pytest.mark.parametrize("chunk_bytes", [1, 1000])
@pytest.mark.parametrize(
    "footer", ["4,,12,1\n", "6,Everything,12,1\n,Average,4,0\n", ",Total,12,0\n\n,,,\nBy Ann,,,\nPage 1,,,\n\n"]
)
def test_the_advice_about_totals_leaves_out_exactly_the_footer(load, monkeypatch, footer, chunk_bytes):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", chunk_bytes)
    monkeypatch.setattr(csv_input, "SAMPLE_ROWS", 3)
    refused, _ = load(SALES + footer)
    done, rows = load(SALES + footer, *re.search(r"--skip-footer \d+", refused.err)[0].split(), is_piped=True)
    assert (done, [row["item"] for row in rows]) == ((0, "", ""), ["tea", "cake", "pie"])


@pytest.mark.parametrize("footer", ["Notes\nOne\nTwo\nThree\nFour\n", "Exported by,Ann\nChecked by,Bob\n"])
def test_a_footer_of_several_lines_is_not_taken_for_the_table(load, footer):
    refused = load(SALES + footer)[0].err
    assert ("--skip-footer" in refused, re.findall(r"--skip-lines \d", refused)) == (True, [])


def test_an_empty_cell_is_null_unless_it_is_quoted_or_in_the_key(load, ottla_broker):
    _, rows = load('name,note\nann,\nbob,""\neve, \n', "--key-field", "name", "--key-field", "note")
    assert [row["note"] for row in rows] == [None, "", " "]
    assert ottla_broker.records("t")[0].key == b'{"name":"ann","note":""}'


def test_totals_are_found_although_a_column_has_only_one_number(load):
    assert "--skip-footer 1" in load("item,sold,returned\ntea,5,\ncake,1,2\npie,9,\nNet,15,2\n")[0].err


@pytest.mark.parametrize("chunk_bytes", [1, 1000])
@pytest.mark.parametrize("label", ["", " ", "All shops", "ALL (3)"])
def test_one_sum_of_three_rows_is_a_total_if_it_has_no_name_or_begins_with_all(load, monkeypatch, label, chunk_bytes):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", chunk_bytes)
    monkeypatch.setattr(csv_input, "SAMPLE_ROWS", 3)
    result, rows = load(f"shop,sales\nnorth,12\nsouth,21\neast,9\n{label},42\n")
    assert (result.code, rows, "add --skip-footer 1" in result.err) == (1, [], True)


def test_totals_above_a_skipped_footer_are_still_found(load):
    text = SALES + ",Total,12,0\nExported on Monday\n"
    assert "use --skip-footer" in load(text)[0].err
    assert "add --skip-footer 2" in load(text, "--skip-footer", "1")[0].err


def test_totals_below_subtotals_get_no_advice_that_would_leave_the_subtotals_in(load):
    result, rows = load("item,n\ntea,2\ncake,4\nnorth,6\ntea,2\ncake,1\nsouth,3\nTotal of both,9\n")
    assert (result.code, rows, "subtotals" in result.err, "--skip-footer" in result.err) == (1, [], True, False)


@pytest.mark.parametrize("count", ["4", "9"])
def test_a_footer_that_is_longer_than_the_table_is_refused(load, count):
    result, rows = load(SALES, "--skip-footer", count)
    assert (result.code, rows, "has only 3 rows" in result.err) == (1, [], True)


@pytest.mark.parametrize(
    "text",
    [
        "company,stations\nShell,350\nBP,420\nTotal,610\n",
        "id,title\n1,Alien\n2,Heat\n3,Total Recall\n",
        "id,function\n1,min\n2,max\n3,sum\n",
        "day,payee,cents\n2026-05-04,Shell,50\n2026-05-05,Total Energies,50\n",
        "id,company,note\n1,Shell,a\n2,BP,b\n3,Total,\n",
        "key,value\nsort,date\nlimit,10\n",
        "id,error\n1,error\n2,ok\n3,error\n",
        "date,25%,50%\n2026-05-04,1,2\n2026-05-05,3,4\n",
        "item,count\ntea,1\ncake,2\nsoup,3\n",
        "item,qty\ntea,1\ncake,2\nmilk,1\nrice,4\n",
        "item,qty,boxes\ntea,1,2\ncake,2,3\nmilk,1,1\nrice,2,3\n",
        "item,qty,boxes\ntea,1,2\ncake,4,5\nrice,5,7\n",
        "user,scope,level\nann,read,1\nbob,all,1\n",
        "user,scope,level\nann,read,1\neve,write,1\nbob,all,1\n",
        "team,goals\nAjax,3\nBrest,7\nAll Stars,10\n",
        "team,goals\nAjax,3\nBrest,7\nSummer XI,10\n",
        "shop,sales\nnorth,12\nsouth,21\n,33\n",
        "shop,sales\nnorth,12\nsouth,21\neast,9\nAllendale,42\n",
        "shop,sales\nnorth,12\nsouth,21\neast,9\nAll Saints,21\n",
        "shop,sales,staff\nnorth,12,1\nsouth,21,5\neast,9,2\nAll Saints,42,3\n",
        "shop,sales\nnorth,12\n,21\neast,9\n,42\n",
        "shop,sales\n,12\nsouth,21\neast,9\nwest,1\nport,5\n,48\n",
        "age,visits\n31,12\n58,21\n44,9\n,42\n",
        "company,stations,staff\nShell,3,9\nBP,7,4\nTotal Energies,10,8\n",
        "company,stations,closed\nShell,3,0\nBP,7,0\nTotal Energies,10,8\n",
        "id,count,rest\n1,1,5\n2,2,6\n3,3,\n",
        "country,2024,2025\nCZ,5,6\nDE,7,8\n",
        "country,2026-05-04\nCZ,5\nDE,7\n",
        "item,cost\ntea,free\ncake,4\nsoup,5\n",
        "low,high\nn/a,unknown\n1,2\n3,4\n",
        "name,value\nname,Ann\nage,3\n",
        "q1,q2\nyes,no\nno,no\n",
        "a,b,c|d\n1,2,3\n",
        "item,cents\ntea,1\ncake,5\nTotal,6\n" + "soup,4\n" * 60,
        ",item\n0,tea\n1,cake\n2,pie\n3,soup\n",
        "id,item\n1,tea\n2,cake\n3,pie\n4,soup\n5,jam\n",
        "minute,event\n0,start\n10,goal\n20,foul\n30,goal\n",
        "item,change\ntea,0.1\ncake,0.2\npie,-0.3\nTotal,0\n",
        "item,late\ntea,0\ncake,1\npie,0\nsoup,1\n",
        "item,sold,price\ntea,2,5\ncake,4,1\npie,3,2\nsoup,9,7\n",
        "item,price\ntea,2.5\ncake,4\npie,1.5\njam,3\nsoup,7\n",
        "station,0,1,2\nNorth,120,95,41\nSouth,3,0,87\n",
        "station,0,6,12,18\nNorth,120,95,41,7\nSouth,3,0,87,9\n",
        "0,1,2\n0.5,1.7,3.1\n0.4,1.6,2.9\n",
        ",0\n0,5\n1,9\n2,4\n",
        ",0,1\n0,5,3\n1,9,2\n2,4,8\n",
        "town,202552,202601\nLund,12,9\nBern,30,22\n",
        "Region,Rate 2024\nNorth,4.1\nIslands,no data\nSouth,5.0\nWest,4.4\n",
        "Region,May,June\nIslands,no data,no data\nSouth,5.0,4.1\nWest,4.4,3.0\n",
        "n,pred,size\n10,no,big\n12,pred,big\n35,pred,small\n",
        "",
    ],
)
def test_a_correct_file_loads_without_a_word(load, text):
    result, rows = load(text)
    assert (result, len(rows)) == ((0, "", ""), max(0, text.count("\n") - 1))


def test_a_row_that_is_held_back_as_totals_is_sent_in_its_place_if_others_follow(load, monkeypatch):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 1)
    result, rows = load("item,n\n" + "tea,1\n" * 60 + "Total,60\n" + "cake,2\n" * 3, is_piped=True)
    assert (result.code, [row["item"] for row in rows[-5:-2]]) == (0, ["tea", "Total", "cake"])
